/** The usage and the budgets of tasks. Browsers load this file, so it must not import from Node. */
import { count, type Optional, readerOf, record, required, text, trueOrAbsent } from './calls/kinds.js';
import type { Fields } from './fields.js';

/** One call of a model. `input` and `output` are tokens. */
export interface CallUsage {
  readonly model: string;
  readonly input: number;
  readonly output: number;
  /** The part of `input` that the provider has read from its cache. */
  readonly cached?: number | undefined;
  /** The part of `output` that is the model's reasoning. */
  readonly reasoning?: number | undefined;
  /** The model gave no counts, so these come from the sizes of the request and the answer. */
  readonly estimated?: true | undefined;
  /** How long the call has taken. */
  readonly ms?: number | undefined;
}

export interface ModelUsage {
  readonly calls: number;
  readonly input: number;
  readonly output: number;
  /** See `CallUsage`. Both are absent while they are 0. */
  readonly cached?: number | undefined;
  readonly reasoning?: number | undefined;
  /** How many of these tokens are estimates. */
  readonly estimated: number;
  /** How long the calls have taken, added up. Absent while it is 0. */
  readonly ms?: number | undefined;
}

export const NO_USAGE: ModelUsage = { calls: 0, input: 0, output: 0, estimated: 0 };

export type ByModel = Readonly<Record<string, ModelUsage>>;

/** The sums over all attempts. A root task, and a subtask with a budget of its own, include all tasks below them. */
export interface TaskUsage extends ModelUsage {
  /** Input and output together. */
  readonly tokens: number;
  /** At most 8 by name. Further models add up under `other`. */
  readonly models: ByModel;
  /** For a task with a budget: the subtasks below it, at any depth. */
  readonly tasks?: number | undefined;
}

/** Limits for a task and all tasks below it. An omitted one does not apply. */
export interface Budget {
  /** All tasks of one owner with this name share `tokens`. A submission with a new limit changes it for all. Up to 256 bytes. */
  readonly name?: string | undefined;
  /** Once this many are used, no further model call begins. */
  readonly tokens?: number | undefined;
  /** Subtasks at any depth, 0 to 50,000. */
  readonly tasks?: number | undefined;
}

/** An attempt's request to its named budget. The sums only grow, so a repeated or late message changes nothing. */
export interface Reservation {
  /** The estimate of a new call, or 0. */
  readonly tokens: number;
  /** The sums of the attempt's earlier estimates, and of those whose calls have ended. */
  readonly begun: number;
  readonly ended: number;
}

export const MAX_BUDGET_NAME = 256;
/** A task counts at most this many tasks below it. */
export const MAX_TREE = 50_000;
export const MAX_CALL_TOKENS = 1_000_000_000;
const MAX_MODEL_NAME = 64;

export function hasLimit(budget: Budget | undefined): boolean {
  return (budget?.tokens ?? budget?.tasks) !== undefined;
}

/** Infinity without a limit of tokens. */
export function tokensLeft({
  budget,
  usage,
}: {
  budget?: Budget | undefined;
  usage?: TaskUsage | undefined;
}): number {
  return (budget?.tokens ?? Number.POSITIVE_INFINITY) - (usage?.tokens ?? 0);
}

/** Vendors choose the names of models, so an odd one is cleaned instead of refused. A long one keeps its end. */
function modelFrom(f: Fields): string {
  const model = f.any('model');
  if (typeof model !== 'string' || model === '') f.refuse('model', 'the name of a model');
  return model.slice(-MAX_MODEL_NAME).replace(/[^\w .:/@+-]/g, '_');
}

export const CALL_USAGE: Optional<CallUsage> = record<CallUsage>({
  model: required(text(modelFrom)),
  input: required(count(0, MAX_CALL_TOKENS), 0),
  output: required(count(0, MAX_CALL_TOKENS), 0),
  cached: count(0, MAX_CALL_TOKENS),
  reasoning: count(0, MAX_CALL_TOKENS),
  estimated: trueOrAbsent,
  ms: count(),
});

const readCallUsage = readerOf(CALL_USAGE.fields!);

export function callUsageFrom(f: Fields): CallUsage {
  return readCallUsage(f, {} as CallUsage);
}

export const RESERVATION: Optional<Reservation> = record<Reservation>({
  tokens: required(count()),
  begun: required(count()),
  ended: required(count()),
});
