/**
 * Judges whether this node can store. A *sick* node cannot: its disk is full, unwritable or hung, or a shard is silent.
 *
 * A sick node *gives up* its mailboxes and copies if two other nodes can take them. It only says so in its status. The
 * others then act as if it were away, so nothing depends on its disk or its shards. See `Reach.sick`.
 */
import type { NodeStatus } from '../../../lib/mesh.js';
import type { Logger } from '../../../lib/telemetry/log.js';
import { RunningTime } from '../../base/runtime/running-time.js';
import { type DiskFault, type DiskState, hungAfter } from '../../live/control/disk-state.js';

/** An idle node writes nothing else, so it tries its disk after each such pause (ms). */
const PROBE_PAUSE = 1000;
/** A disk is slow once this many probes in a row have each taken `SLOW_PROBE` ms. */
const SLOW_PROBES = 3;
const SLOW_PROBE = 1000;
/** A fault must last this long (ms). By then the other nodes have said whether they have it too. */
const GIVE_UP_AFTER = 2000;
/** A node that has given up stays sick until it has had no fault for this long (ms). */
const WELL_AFTER = 5000;
/** Giving up needs this many other nodes: one for the new home, and one for its copy. */
const HEIRS = 2;

export const SYMPTOMS: Readonly<Record<DiskFault, string>> = {
  full: 'its disk is full: free some space',
  unwritable: 'its disk refuses writes: check the disk, and whether it is read-only',
  hung: 'its disk does not answer: check the disk',
};

export function silenceOf(slot: number): string {
  return `its shard ${slot} does not start, hangs, or still reads its journal: see its log`;
}

export interface HealthParts {
  readonly failoverAfter: number;
  readonly log: Pick<Logger, 'info' | 'warn'>;
  /** Resolves when a small write has reached the disk. */
  readonly probe?: (() => Promise<void>) | undefined;
  /** The shards that should be running. */
  awake(): number[];
  /** The status of each other node that could take this node's mailboxes. */
  hosts(): NodeStatus[];
  /** Called once for a shard that is silent while the node gives up. A hung disk can keep a killed process from ending. */
  abandon(slot: number): void;
}

export class Health {
  /** Why the node cannot store, with the remedy. Null while it is well. */
  sickness: string | null = null;
  givesUp = false;
  readonly #parts: HealthParts;
  readonly #time = new RunningTime();
  /** By slot: the last report of each shard that should be running, and its time. */
  readonly #shards = new Map<number, { disk: DiskState | null; at: number; isAbandoned?: true }>();
  #probeSince: number | null = null;
  #probeAt = 0;
  #hasProbeFailed = false;
  /** How long the latest probes took (ms). */
  #probeTimes: number[] = Array(SLOW_PROBES).fill(0);
  /** The last times with and without a fault. */
  #faultyAt = 0;
  #soundAt = 0;

  constructor(parts: HealthParts) {
    this.#parts = parts;
  }

  get status(): Pick<NodeStatus, 'sick' | 'givesUp' | 'slowFlush' | 'room'> {
    const quickest = Math.min(...this.#probeTimes);
    const rooms = this.#disks.map(({ room }) => room);
    return {
      ...(this.sickness !== null && { sick: this.sickness }),
      ...(this.givesUp && { givesUp: true }),
      // Each change of the status is sent to all nodes, so these figures are rough.
      ...(quickest >= SLOW_PROBE && { slowFlush: 1000 * Math.round(quickest / 1000) }),
      ...(rooms.length > 0 && { room: 2 ** Math.floor(Math.log2(Math.max(1, Math.min(...rooms)))) }),
    };
  }

  /** Whether a probe is waiting for the disk, which may turn out to hang. */
  get isProbing(): boolean {
    return this.#probeSince !== null;
  }

  /**
   * Whether the node would give up for a fault of its disk. A backlog that has filled this disk must stay unless it fits
   * elsewhere: here workers can still drain it, while a takeover without room would never end.
   */
  get canGiveUp(): boolean {
    const isFull = !this.givesUp && this.#disks.some(({ fault }) => fault === 'full');
    const needed = isFull ? this.#disks.reduce((sum, { bytes }) => sum + bytes, 0) : 0;
    // A node reports no room until one of its shards has measured the disk.
    return this.#parts.hosts().filter(({ sick, room = -1 }) => !sick && room >= needed).length >= HEIRS;
  }

  get #disks(): DiskState[] {
    return [...this.#shards.values()].flatMap(({ disk }) => disk ?? []);
  }

  heard(slot: number, disk: DiskState): void {
    this.#shards.set(slot, { disk, at: this.#time.now });
  }

  /** Called periodically. */
  check(clock: number): void {
    const now = this.#time.advance(clock);
    for (const slot of this.#parts.awake())
      if (!this.#shards.has(slot)) this.#shards.set(slot, { disk: null, at: now });
    const symptom = this.#symptom(now);
    if (symptom === null) this.#soundAt = now;
    else this.#faultyAt = now;
    const isRecovering = this.givesUp && now - this.#faultyAt < WELL_AFTER;
    const givesUp = (isRecovering || now - this.#soundAt >= GIVE_UP_AFTER) && this.canGiveUp;
    this.#become(symptom ?? (givesUp ? this.sickness : null), givesUp);
    if (givesUp) this.#abandonSilent(now);
    if (!this.isProbing && now >= this.#probeAt) void this.#probe();
  }

  #symptom(now: number): string | null {
    const limit = hungAfter(this.#parts.failoverAfter);
    if (now - (this.#probeSince ?? now) >= limit) return SYMPTOMS.hung;
    for (const [slot, { disk, at }] of this.#shards) {
      if (now - at >= limit) return silenceOf(slot);
      if (disk?.fault) return SYMPTOMS[disk.fault];
    }
    return this.#hasProbeFailed ? SYMPTOMS.unwritable : null;
  }

  #abandonSilent(now: number): void {
    for (const [slot, shard] of this.#shards) {
      if (shard.isAbandoned || now - shard.at < hungAfter(this.#parts.failoverAfter)) continue;
      shard.isAbandoned = true;
      this.#parts.abandon(slot);
    }
  }

  #become(sickness: string | null, givesUp: boolean): void {
    const { log } = this.#parts;
    if (sickness !== this.sickness) {
      if (sickness === null) log.info({}, 'this node can store again');
      else log.warn({}, `this node cannot store, because ${sickness}`);
    }
    this.sickness = sickness;
    this.givesUp = givesUp;
  }

  async #probe(): Promise<void> {
    const { probe } = this.#parts;
    if (probe === undefined) return;
    this.#probeSince = this.#time.now;
    this.#hasProbeFailed = await probe().then(
      () => false,
      () => true,
    );
    this.#probeTimes = [...this.#probeTimes.slice(1), this.#time.now - this.#probeSince];
    this.#probeSince = null;
    this.#probeAt = this.#time.now + PROBE_PAUSE;
  }
}
