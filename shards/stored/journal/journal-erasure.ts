/** Carries out a journal's erasure: a new segment begins, and compaction replaces all older ones. Time passes in checks. */
import { segmentsIn } from './directory.js';
import { Erasure } from './erasure.js';

/** The deleted tasks leave the memory of their home and their copy just after the request. */
const CHECKS_BEFORE = 4;
/** An erasure rewrites all live records, and an admin may delete all day. */
const CHECKS_BETWEEN = 40;

export class JournalErasure {
  /** The segments with a lower number must go. */
  below = 0;
  /** A standby may still have deleted tasks, which compaction would preserve. */
  isHeld = false;
  readonly #dir: string;
  readonly #erasure: Erasure;
  #state: 'idle' | 'waiting' | 'compacting' = 'idle';
  #checksLeft = 0;

  constructor(dir: string) {
    this.#dir = dir;
    this.#erasure = new Erasure(dir);
  }

  get isWaiting(): boolean {
    return this.#state === 'waiting';
  }

  get needsSegment(): boolean {
    return this.isWaiting && this.#checksLeft <= 0 && !this.isHeld;
  }

  began(segment: number): void {
    if (!this.needsSegment) return;
    this.below = segment;
    this.#state = 'compacting';
  }

  /** `oldest` is the first segment in use. The files before it are deleted a little later. */
  check(oldest: number): void {
    if (--this.#checksLeft > 0) return;
    if (this.#state === 'idle' && this.#erasure.begin()) {
      this.#state = 'waiting';
      this.#checksLeft = CHECKS_BEFORE;
    } else if (
      this.#state === 'compacting' &&
      oldest >= this.below &&
      segmentsIn(this.#dir)[0] >= this.below
    ) {
      this.#erasure.end();
      this.#state = 'idle';
      this.#checksLeft = CHECKS_BETWEEN;
    }
  }
}
