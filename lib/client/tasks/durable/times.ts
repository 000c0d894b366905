/**
 * The calls of `task.now()` are matched by their order. Timers or I/O of the handler's own may change that order among its
 * branches. So a call is noted if it has followed the previous one after such a wait. If a replay makes both calls together,
 * it cannot tell whose time is whose, and stops.
 */
import { NOW } from '../../../wire/checkpoint-names.js';
import { digestOf } from '../digest.js';
import type { Host } from './host.js';
import type { Run } from './run.js';

/** Calls count as apart from this distance on, and as together up to this one (ms). */
const APART = 100;
const TOGETHER = 50;
/** A replay waits for `TOGETHER` to see whether the next call comes. It makes only so many of these pauses. */
const MAX_PAUSES = 20;

export class Times {
  readonly #attempt: Host;
  readonly #run: Run;
  /** By the name of a call: when the previous one got its time (monotonic ms). */
  readonly #previousAt = new Map<string, number>();
  /** The names of the calls that must not come yet. */
  readonly #notDue = new Set<string>();
  #pauses = 0;

  constructor(attempt: Host, run: Run) {
    this.#attempt = attempt;
    this.#run = run;
  }

  /** Calls are counted in each step by itself, because a replay skips finished steps. May throw REPLAY_DIVERGED at once. */
  read(step: (name: string) => Promise<unknown>): Promise<unknown> {
    const { scopes, replay, races, guard, order } = this.#run;
    const stem = NOW + digestOf(scopes.names.at(-1) ?? '');
    const count = scopes.count(stem);
    const [name, next] = [`${stem}-${count}`, `${stem}-${count + 1}`];
    if (this.#notDue.has(name))
      throw guard.stop(
        'Parallel branches call task.now() together, but an earlier run made these calls one after the other.',
        'In a branch, read the clock in a step with a name of its own.',
      );
    const waited = performance.now() - (this.#previousAt.get(name) ?? Number.POSITIVE_INFINITY);
    this.#previousAt.delete(name);
    if (!replay.known.has(name) && races.isLate && waited >= APART) replay.late.addApart(name);
    if (replay.late.apart.delete(next)) {
      this.#notDue.add(next);
      const pause = this.#attempt.pauseUntil(Date.now() + (this.#pauses++ < MAX_PAUSES ? TOGETHER : 0));
      // The pause holds back all results, because the next call could follow from any of them.
      void order.fetching(pause.catch(() => undefined).then(() => this.#notDue.delete(next)));
    }
    return step(name).finally(() => this.#previousAt.set(next, performance.now()));
  }
}
