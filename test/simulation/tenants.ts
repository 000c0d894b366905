/** The model of `tenantConcurrency`: the steps of one tenant and capability overlap no more than its limit allows. */
import type { TaskOptions } from '../../lib/client/index.js';
import type { Stage } from './member.js';
import type { Move, Script } from './scripts.js';

/** These moves only run steps, the longest of which takes the script's `pause`. */
const WORK: readonly Move[] = ['step', 'stream', 'fork'];

interface Span {
  readonly task: string;
  readonly from: number;
  readonly to: number;
}

/** Each asker has one tenant, with a limit of 1 or 2. */
function limitOf(tenant: string): number {
  return 1 + (Number(tenant.at(-1)) % 2);
}

export class Tenants {
  readonly #stage: Stage;
  /** The tasks that have a limit. A task for an agent has none, and so passes none on. */
  readonly #limited = new Set<string>();
  /** By tenant and capability. */
  readonly #spans = new Map<string, Span[]>();

  constructor(stage: Stage) {
    this.#stage = stage;
  }

  /** The options of a task that `asker` submits. */
  optionsOf(asker: string, name: string, { to }: Script): TaskOptions {
    if (typeof to !== 'string') return {};
    this.#limited.add(name);
    return { tenant: asker, tenantConcurrency: limitOf(asker) };
  }

  onSubtask(parent: string, name: string, { to }: Script): void {
    if (typeof to === 'string' && this.#limited.has(parent)) this.#limited.add(name);
  }

  /**
   * A handler without subtasks has ended a move that it began at `from`. The move's steps are stored, so the handler had
   * its task all that time. A replayed move takes less than the `pause`.
   */
  onMove(task: string, tenant: string | null, { to, pause }: Script, move: Move, from: number): void {
    const { world, model } = this.#stage;
    if (!this.#limited.has(task) || !WORK.includes(move) || world.now - from < pause) return;
    const spans = this.#spans.getOrInsertComputed(`${tenant} ${to}`, () => []);
    spans.push({ task, from, to: from + pause });
    for (const { from: time } of spans) {
      const running = new Set(
        spans.flatMap((span) => (span.from <= time && time < span.to ? span.task : [])),
      );
      if (running.has(task) && running.size > limitOf(tenant!))
        model.found(
          'tenant-over-limit',
          `${[...running].join(', ')} of ${tenant} ran at ${world.secondsAt(time)}`,
        );
    }
  }
}
