/**
 * A cut divides all messages for some sessions between their old shard and their new ones.
 * shards/serving/handover/departures.ts has the steps around it.
 *
 * Each engine cuts once: it routes to the new shards from then on, and writes a *mark* on its paths to the
 * shards concerned. The old shard delivers the messages that come before a path's mark. The new shard
 * delivers those behind it. So each message is delivered once, and each sender's messages keep their order.
 */

import type { AgentRecord } from '../directory.js';
import { FROM_EVERY_SHARD, FROM_HERE, pathOf, type Run } from './run.js';

/** One shard's view of a cut, as the old shard or as a new one. */
export class Cut {
  /** Resolves when this shard has cut, and has the marks of all other engines. */
  readonly complete: Promise<void>;
  /** Called when this shard has cut. */
  onCut: () => void = () => {};
  readonly #isOldShard: boolean;
  /** The sources whose mark has not come yet, see `Run.source`. */
  readonly #unmarked: Set<number>;
  /** The topics on which the new shard has taken a last value. */
  readonly #valueTopics = new Set<string>();
  readonly #complete = Promise.withResolvers<void>();

  /** `peers` are the slots of the other engines that run. */
  constructor(peers: readonly number[], isOldShard: boolean) {
    this.#isOldShard = isOldShard;
    this.#unmarked = new Set([
      FROM_HERE,
      ...peers.flatMap((slot) => [pathOf(slot, true), pathOf(slot, false)]),
    ]);
    this.complete = this.#complete.promise;
  }

  get hasCut(): boolean {
    return !this.#unmarked.has(FROM_HERE);
  }

  /** Whether this shard delivers the run to the sessions that move. */
  admits(run: Run): boolean {
    // Each shard makes its own copy of this event, so no mark divides them. Twice is better than never.
    if (run.source === FROM_EVERY_SHARD) return true;
    const isBefore = this.#unmarked.has(run.source);
    if (this.#isOldShard) return isBefore;
    if (!run.isRetained) return !isBefore;
    // The agent gets the old shard's output first. So after one last value of a topic, the new shard delivers
    // all later ones, even from before a mark. Otherwise the agent would end up with an older value.
    if (!isBefore) this.#valueTopics.add(run.topic);
    return this.#valueTopics.has(run.topic);
  }

  /** The mark of `source` has come. For FROM_HERE, this shard has cut. */
  pass(source: number): void {
    if (this.#unmarked.delete(source) && source === FROM_HERE) this.onCut();
    if (this.#unmarked.size === 0) this.#complete.resolve();
  }

  /** A dead engine sends no more messages, and its successor starts behind the cut. */
  lost(slot: number): void {
    this.pass(pathOf(slot, true));
    this.pass(pathOf(slot, false));
  }
}

/** The record of a session that has moved to `shard`. Its higher epoch outranks the old record everywhere. */
export function recordOn(shard: number, record: AgentRecord): AgentRecord {
  return { ...record, shard, epoch: record.epoch + 1 };
}
