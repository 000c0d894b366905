/** Stores the checkpoints that are no steps of the handler. checkpoint-names.ts lists them. */
import { ENDED, ENTERED, FINDINGS, nameOfReuses } from '../../../wire/checkpoint-names.js';
import type { Checkpoint } from '../../../wire/task.js';
import type { Payload } from '../../payload.js';
import type { ReplayGuard } from './guard.js';
import type { Finding, Replay } from './replay.js';
import { encodeValue } from './values.js';

type Store = (checkpoint: Checkpoint, value: Payload) => Promise<void>;

export class Bookkeeping {
  /** By name: the calls whose latest try has met an outage. Most are repeated at once, so only an action stores them. */
  readonly outages = new Map<string, Finding>();
  readonly #findings: Finding[] = [];
  readonly #replay: Replay;
  readonly #guard: ReplayGuard;
  readonly #store: Store;
  #flushing: Promise<unknown> | undefined;

  constructor(replay: Replay, guard: ReplayGuard, store: Store) {
    this.#replay = replay;
    this.#guard = guard;
    this.#store = store;
  }

  /** Whether the order of some waits, or a finding, is not safe yet. */
  get isDue(): boolean {
    return (
      this.#flushing !== undefined ||
      this.#replay.ends.unstored.length + this.#findings.length + this.outages.size > 0
    );
  }

  /** The finding is stored before the handler begins anything new. */
  note(finding: Finding): void {
    this.#findings.push(finding);
  }

  noteOutages(): void {
    for (const outage of this.outages.values()) this.note(outage);
    this.outages.clear();
  }

  async store(name: string, value: unknown): Promise<void> {
    await this.#store({ name, ms: 0, midText: true }, encodeValue(name, value));
  }

  /** No task fails for want of room for such a checkpoint. */
  storeQuietly(name: string, value: unknown): Promise<void> {
    return this.store(name, value).catch(() => undefined);
  }

  /** Stores what the next replay needs in order to come to the same point. */
  flush(): Promise<unknown> | undefined {
    const ends = this.#replay.ends.unstored.splice(0);
    const stores = [
      this.storeFindings(),
      ends.length > 0 && this.storeQuietly(ENDED, ends),
      this.storeReuses(),
    ];
    if (stores.some(Boolean)) {
      const flushing = Promise.all(stores).then(() => {
        if (this.#flushing === flushing) this.#flushing = undefined;
      });
      this.#flushing = flushing;
    }
    return this.#flushing;
  }

  storeFindings(): Promise<void> | undefined {
    return this.#findings.length > 0 ? this.storeQuietly(FINDINGS, this.#findings.splice(0)) : undefined;
  }

  storeReuses(): Promise<void> | undefined {
    const { unstoredReuses } = this.#replay.modelAnswers;
    if (unstoredReuses.size === 0 || this.#guard.doubted !== undefined) return undefined;
    const calls = [...unstoredReuses.values()].map((answer) => this.#guard.callOf(answer));
    const names = [...unstoredReuses].map(([request, answer]) => [request, answer.checkpoint!.name]);
    unstoredReuses.clear();
    return this.storeQuietly(nameOfReuses(calls), names);
  }

  /** Without this, a replay would take the unfinished step for a new one, which a reused answer must not lead to. */
  async enter(step: string): Promise<void> {
    if (this.#replay.entered.has(step)) return;
    this.#replay.entered.set(step, 0);
    await this.storeQuietly(ENTERED, step);
  }
}
