/**
 * Mends a damaged archive, always in the same way. The file gets a successor, which takes over its intact rows
 * (salvage.ts). The other nodes offer theirs again (recall.ts). What is still missing then (ledger.ts) is reported as lost.
 *
 * The first shard keeps the ledger, salvages and scrubs. Each shard reports the losses of its own homes.
 */

import type { ArchiveLoss } from '../../../lib/mesh.js';
import { sleep } from '../../../lib/repeating.js';
import type { Strides } from '../../base/queues/chores.js';
import { nodeOf } from '../../live/control/placement.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import type { CopyingParts } from './copying.js';
import { gapFrom, lastOfArchive, lossesSince } from './ledger.js';
import type { ArchiveRecall } from './recall.js';
import type { ScrubPlace } from './scrub.js';

const DAY = 86_400_000;
/** A step that has failed is tried again after this long (ms). */
const RETRY = 2000;
const GAPS_AT_ONCE = 100;
/** The metric names this many mailboxes. The log names all. */
const MAX_LOSSES = 20;

export class Repair {
  /** On the first shard: the losses of this node within the last day. */
  losses: readonly ArchiveLoss[] = [];
  readonly #parts: CopyingParts;
  readonly #recall: ArchiveRecall;
  /** For each home with a gap: the copy that it had when the gap was noticed. A later copy cannot have had the rows. */
  readonly #copyAtGap = new Map<string, string | undefined>();
  /** The `generation` of the archive that was last salvaged, and the one that was last scrubbed. */
  #salvaged = -1;
  #scrubbed = -1;
  /** When the next scrub is due, and when a failed one may be repeated (monotonic ms). */
  #scrubAt = 0;
  #retryAt = 0;
  /** The last `seq` of the archive when the ledger was written. */
  #inLedger: number | null = null;
  #isScrubbing = false;
  #isWritingLedger = false;
  #isClosingGaps = false;

  constructor(parts: CopyingParts, recall: ArchiveRecall) {
    this.#parts = parts;
    this.#recall = recall;
  }

  /** False on the first shard until it has read the whole of the present file once. */
  get isScrubbed(): boolean {
    return this.#isCurrent(this.#scrubbed);
  }

  /** False on the first shard until the present file was compared with the ledger, and has its predecessor's rows. */
  get knowsGaps(): boolean {
    return this.#isCurrent(this.#salvaged);
  }

  #isCurrent(generation: number): boolean {
    const { exchange, archive } = this.#parts;
    if (exchange.settings.slot !== 0) return true;
    return archive.exists ? generation === archive.generation : !archive.isLost;
  }

  /** Call this periodically. */
  check(): void {
    const { exchange, archive } = this.#parts;
    if (archive.hasGaps) exchange.chores.background('the gaps of the archive', this.#closeGaps());
    else this.#copyAtGap.clear();
    if (!this.#mayWork || this.#isScrubbing || exchange.clock < this.#retryAt) return;
    if (this.isScrubbed && exchange.clock < this.#scrubAt) return;
    this.#isScrubbing = true;
    void this.#salvageAndScrub()
      .catch(ignoreRefusal)
      .then(() => {
        this.#isScrubbing = false;
        this.#retryAt = exchange.clock + RETRY;
      });
  }

  /** The first `run` starts a thread. While memory is short, only a salvage is worth that, because calls wait for it. */
  get #mayWork(): boolean {
    const { exchange, archive } = this.#parts;
    if (exchange.settings.slot !== 0 || !(archive.exists || archive.isLost)) return false;
    return !exchange.memory.isShort || archive.hasRun || archive.isSalvaging;
  }

  /** Call this after each look at all mailboxes, because it costs about as much. */
  keepLedger(): void {
    const { exchange, archive } = this.#parts;
    if (!this.#mayWork) return;
    this.losses = archive.read(lossesSince, exchange.wall.ago(DAY), MAX_LOSSES) ?? [];
    const last = archive.read(lastOfArchive);
    if (last === this.#inLedger || this.#isWritingLedger) return;
    this.#isWritingLedger = true;
    void archive
      .run('writeLedger')
      .catch(ignoreRefusal)
      .then(() => {
        this.#isWritingLedger = false;
        this.#inLedger = last;
      });
  }

  async #salvageAndScrub(): Promise<void> {
    const { exchange, archive } = this.#parts;
    while (await archive.run('salvage'));
    const { generation } = archive;
    this.#salvaged = generation;
    for (let place: ScrubPlace | null = [0, 0]; place !== null;) {
      const began = performance.now();
      place = await archive.run('scrub', place);
      if (archive.generation !== generation) return;
      // New rows get at least half of the thread's time.
      if (place !== null) await sleep(performance.now() - began, { ref: false });
    }
    this.#scrubbed = generation;
    this.#scrubAt = exchange.clock + DAY;
  }

  *#closeGaps(): Strides {
    const { archive } = this.#parts;
    const { generation } = archive;
    const lost: string[] = [];
    const harmless: string[] = [];
    // A name with a space appended sorts right behind the name itself.
    for (let gap = archive.read(gapFrom, ''); gap; gap = archive.read(gapFrom, `${gap.name} `)) {
      const verdict = this.#verdictOn(gap.name);
      if (verdict !== 'open' && lost.length + harmless.length < GAPS_AT_ONCE)
        (verdict === 'lost' ? lost : harmless).push(gap.name);
      yield;
    }
    if (this.#isClosingGaps || lost.length + harmless.length === 0 || generation !== archive.generation)
      return;
    this.#isClosingGaps = true;
    void archive
      .run('closeGaps', lost, harmless)
      .then((losses) => archive.logLosses(losses), ignoreRefusal)
      .then(() => (this.#isClosingGaps = false));
  }

  /** A gap is harmless if a whole node has offered all its rows. The rows that are still missing have then expired or were deleted. */
  #verdictOn(name: string): 'open' | 'lost' | 'harmless' {
    const { exchange, archive, table } = this.#parts;
    const { home, notice } = table.named(name) ?? {};
    const placement = home?.notice.placement;
    if (!this.#copyAtGap.has(name)) this.#copyAtGap.set(name, placement?.copyStore);
    if (archive.isSalvaging || !table.isComplete || (!home && exchange.settings.slot !== 0)) return 'open';
    if (notice !== undefined && !home)
      return this.#recall.doneBy(notice.node)?.areHomesWhole ? 'harmless' : 'open';
    const isSameCopy = placement !== undefined && placement.copyStore === this.#copyAtGap.get(name);
    if (isSameCopy && this.#recall.doneBy(nodeOf(placement.copy))?.areCopiesWhole) return 'harmless';
    return this.#recall.isOver ? 'lost' : 'open';
  }
}
