/**
 * The usage of a task. A *tally* is a kept message with the running total of one task: of the task itself, or of one
 * below it. A later tally replaces the earlier one, so a repeated report counts once.
 */
import {
  type ByModel,
  type CallUsage,
  type ModelUsage,
  NO_USAGE,
  type TaskUsage,
} from '../../../lib/wire/usage.js';
import type { Tally } from '../../live/control/task-query.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';

/** The record goes into every answer, within `TASK_MARGIN`. */
const MAX_MODELS = 8;
/** A worker may report any time, and other nodes refuse a sum that is no safe integer (ms). */
const MAX_CALL_TIME = 1_000_000_000;

function plus(a: ModelUsage, b: ModelUsage, sign = 1): ModelUsage {
  const cached = (a.cached ?? 0) + sign * (b.cached ?? 0);
  const reasoning = (a.reasoning ?? 0) + sign * (b.reasoning ?? 0);
  const ms = (a.ms ?? 0) + sign * (b.ms ?? 0);
  return {
    calls: a.calls + sign * b.calls,
    input: a.input + sign * b.input,
    output: a.output + sign * b.output,
    ...(cached > 0 && { cached }),
    ...(reasoning > 0 && { reasoning }),
    estimated: a.estimated + sign * b.estimated,
    ...(ms > 0 && { ms }),
  };
}

export function totalOf(models: ByModel): ModelUsage {
  return Object.values(models).reduce((sum, one) => plus(sum, one), NO_USAGE);
}

/** Beyond `most` names, further models add up under `other`. */
export function merged(models: ByModel, more: ByModel, sign: 1 | -1, most = MAX_MODELS): ByModel {
  const sums = new Map(Object.entries(models));
  for (const [model, usage] of Object.entries(more)) {
    const name = sums.has(model) || sums.size < most ? model : 'other';
    sums.set(name, plus(sums.get(name) ?? NO_USAGE, usage, sign));
  }
  return Object.fromEntries(sums);
}

export function withCall(
  models: ByModel,
  { model, input, output, cached, reasoning, estimated, ms = 0 }: CallUsage,
  most?: number,
): ByModel {
  const call = { calls: 1, input, output, cached, reasoning, estimated: estimated ? input + output : 0 };
  return merged(models, { [model]: { ...call, ms: Math.min(ms, MAX_CALL_TIME) } }, 1, most);
}

/** Reports may overtake each other. */
export function replaces(tally: Tally, known: Tally | undefined): boolean {
  return known === undefined || totalOf(tally.models).calls > totalOf(known.models).calls;
}

/** Like `replaces`, for the messages of one task, which also write a tally again when more of it is settled. */
export function isNewer(tally: Tally, known: Tally | undefined): boolean {
  const settled = (one: Tally): number => totalOf(one.settled ?? {}).calls;
  return replaces(tally, known) || settled(tally) > settled(known!);
}

/** The safe tallies of one task. */
export class Tallies {
  /** By `of`. `MAX_TREE` bounds the map. */
  readonly all = new Map<string, { readonly tally: Tally; readonly entry: MailboxEntry }>();
  #models: ByModel = {};

  /** Returns the message that the tally replaces, if any. */
  set(tally: Tally, entry: MailboxEntry): MailboxEntry | undefined {
    const old = this.all.get(tally.of);
    this.all.set(tally.of, { tally, entry });
    this.#models = merged(merged(this.#models, old?.tally.models ?? {}, -1), tally.models, 1);
    return old?.entry;
  }

  /** How many belong to the tasks below their owner, which has this address. */
  countBelow(owner: string): number {
    return this.all.size - Number(this.all.has(owner));
  }

  get usage(): TaskUsage {
    const total = totalOf(this.#models);
    return { tokens: total.input + total.output, ...total, models: this.#models };
  }
}
