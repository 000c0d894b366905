/**
 * Keeps one process alive in each slot that the node has needed. It starts, watches, restarts and drains the
 * processes, and notifies each about the others.
 *
 * In a cluster, the process of shard 0 has the mesh engine too. To the other engines that is one more slot, behind the
 * shards, which lives and dies with shard 0.
 */

import { usableCores } from '../../../lib/config/cgroup.js';
import { FlowbusError, isErrorCode } from '../../../lib/errors.js';
import { backoff } from '../../../lib/repeating.js';
import type { Revocation } from '../../../lib/security/revocations.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import type { PendingConnection } from '../../base/runtime/socket-handle.js';
import type { ClusterCall, ClusterReply } from '../../live/control/cluster-call.js';
import type { Answer, QueryTo } from '../../live/control/query.js';
import type { EngineEvent } from '../../live/control/recovery-views.js';
import type { RevocationStore } from '../../serving/security/revocation-store.js';
import type { BusyReport } from './busy-watch.js';
import { EngineProcess } from './engine-process.js';
import type { BootData, PrimaryMessage } from './engine-protocol.js';
import { excuseIfSilent } from './excuses.js';
import { activityOf } from './procfs.js';

/** All values are milliseconds. */
export interface SupervisorTiming {
  /** The pause before the first restart. It doubles with each further restart, up to `backoffMax`. */
  backoffMin: number;
  backoffMax: number;
  /** The backoff starts over after a process has been ready for this long. */
  backoffReset: number;
  /**
   * Limits the idle time and the processor time of a starting process until its next `recovering` or `ready`.
   */
  readyTimeout: number;
  pingInterval: number;
  /** A process that sends no pong for this long counts as stuck. */
  stuckTimeout: number;
}

export const SUPERVISOR_TIMING: SupervisorTiming = {
  backoffMin: 50,
  backoffMax: 5000,
  backoffReset: 10_000,
  readyTimeout: 15_000,
  pingInterval: 1000,
  stuckTimeout: 10_000,
};

export interface SupervisorListener {
  /** Another shard has become ready for connections. */
  onLive(): void;
  /** The mesh engine has joined the reachable part of the cluster, cannot listen, or has ended. */
  onMesh(): void;
  /** The node is to take its cluster's `replicas: 2`. */
  onAdoptReplicas(): void;
  /** A shard has answered `/readyz`. */
  onWatched(): void;
  /** A shard has seen a token with an unknown key. */
  onUnknownKey(): void;
  /** An engine asks the primary. Must not reject. */
  onAsk(query: QueryTo<'primary'>): Promise<Answer | null>;
  /** Something has happened that belongs in the record of recovery. */
  onNote(event: EngineEvent): void;
  /** The process of an engine has ended, and another will start. */
  onReplaced(engine: string, reason: string): void;
  /** A shard needs help. */
  onBusy(slot: number, report: BusyReport): void;
  /** A shard asks for a turn to hand agents over. */
  onUnsettled(slot: number): void;
  /** These connections did not reach their shard, and need another one. */
  onReturned(connections: PendingConnection[]): void;
  /** This connection must move to shard `slot`, which has its session. */
  onMove(pending: PendingConnection, slot: number): void;
}

export interface SupervisorOptions {
  shards: number;
  /** The program of a shard. */
  exec: string;
  /** The program of shard 0 with the mesh engine, or null for a node without one. */
  mesh: string | null;
  timing: SupervisorTiming;
  log: NodeLog;
  revocations: RevocationStore;
  /** Takes the memory that a slot needs before its first process. Rejects if there is no room. */
  reserve(slot: number): Promise<void>;
  /** The descriptors that each process inherits. */
  shared(): readonly number[];
  /** Returns the boot data for a process that is about to be forked. */
  boot(slot: number, incarnation: number, epochs: number[], asleep: number[], isWoken: boolean): BootData;
  listener: SupervisorListener;
}

/** The shards' portion of the drain time. The mesh engine needs the rest to forward their last messages. */
const SHARDS_PART = 0.8;

/** A shard's start counts as failed after this many crashes without a reported reason. */
const START_ATTEMPTS = 3;
/**
 * Processes that may load their program at a time. A container may have far less processor time than its
 * number of cores suggests.
 */
const LOADING_AT_ONCE = Math.max(8, usableCores());
/** Processor time that counts as progress (ms). The timers of a hung process use less. */
const LEAST_PROGRESS = 50;

interface StartProgress {
  /** Pings since the last progress that found the process asleep. */
  idlePings: number;
  /** The processor time of the process at its last progress, and at its last `recovering` (ms). */
  cpuTime: number;
  reportedAt: number;
}

interface Slot {
  readonly index: number;
  /** The name that the log uses. */
  readonly name: string;
  readonly fields: object;
  readonly exec: string;
  process: EngineProcess | null;
  incarnation: number;
  /** Consecutive processes that ended before they had been ready for `backoffReset`. */
  failures: number;
  restart: NodeJS.Timeout | undefined;
  progress: StartProgress;
  /** The shard has no stored messages, and has never run. */
  hasNeverRun: boolean;
  /** When the node last had no memory to wake this shard (monotonic ms). Null if that never happened. */
  refusedAt: number | null;
  /** The last process was not ready in time. */
  late: boolean;
  /** The outcome of this slot's first start. A shard is `asleep` until the node needs it. */
  start: 'asleep' | 'pending' | 'ready' | 'failed';
}

export class Supervisor {
  readonly #options: SupervisorOptions;
  readonly #slots: readonly Slot[];
  /** Slots that wait to be forked, and slots whose process has not reported yet. */
  readonly #queued: Slot[] = [];
  readonly #loading = new Set<Slot>();
  /** Slots whose process `restart` has killed. Its end is no failure. */
  readonly #restarting = new Set<Slot>();
  readonly #kept = new Map<PrimaryMessage['type'], PrimaryMessage>();
  #pings: NodeJS.Timeout | undefined;
  #stopping = false;
  #startError: Error | null = null;
  #settleStart: ((error: Error | null) => void) | null = null;
  /** Callers that wait until every process has ended or is `isDone`. */
  readonly #awaited = new Set<{ isDone: (process: EngineProcess) => boolean; resolve: () => void }>();
  /** A ready process ended during the drain without finishing it. */
  #lost = false;

  constructor(options: SupervisorOptions) {
    this.#options = options;
    const { exec, mesh } = options;
    this.#slots = Array.from({ length: options.shards }, (_, index) =>
      slotOf(index, index === 0 ? (mesh ?? exec) : exec),
    );
  }

  /**
   * Forks these shards, which must include shard 0. Resolves when each is ready or has failed, and at
   * least one is ready. Failed shards keep being restarted. If none gets ready, it rejects with the first
   * failure.
   */
  async start(shards: readonly number[]): Promise<void> {
    const { mesh, reserve } = this.#options;
    const first = this.#slots.filter(({ index }) => shards.includes(index));
    for (const { index } of first) await reserve(index);
    if (mesh !== null) await reserve(this.#slots.length);
    if (this.#stopping) throw new FlowbusError('SHUTTING_DOWN', 'stopped before the shards were ready');
    this.#pings = setInterval(() => this.#ping(), this.#options.timing.pingInterval);
    return this.#startAll(first);
  }

  /** Replaces all processes, so that they get new boot data. Call it after `start` has resolved. It settles like `start`. */
  async restart(): Promise<void> {
    const running = this.#stopping ? [] : this.#slots.filter(({ process }) => process !== null);
    for (const slot of running) {
      this.#restarting.add(slot);
      slot.process!.kill('gets new settings');
    }
    await this.#until(({ slot }) => !running.includes(this.#slots[slot]));
    if (this.#stopping) throw new FlowbusError('SHUTTING_DOWN', 'stopped before the shards were ready');
    return this.#startAll(running);
  }

  #startAll(first: readonly Slot[]): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#settleStart = (error) => {
        this.#settleStart = null;
        if (error === null) resolve();
        else reject(error);
      };
      // Any of these may have mailboxes, so the first process must already wait for the last.
      for (const slot of first) Object.assign(slot, { start: 'pending', hasNeverRun: false });
      for (const slot of first) this.#enqueue(slot);
    });
  }

  /** Starts a shard, unless that has happened before. Without memory for it, the shard sleeps on. */
  wake(index: number): void {
    const slot = this.#slots[index];
    if (slot.start !== 'asleep' || this.#stopping) return;
    // The scaler asks at every connection.
    if (slot.refusedAt !== null && performance.now() - slot.refusedAt < this.#options.timing.backoffMax)
      return;
    slot.start = 'pending';
    this.#options.reserve(index).then(
      () => {
        if (!this.#stopping) this.#enqueue(slot);
      },
      (error: Error) => this.#leaveAsleep(slot, error),
    );
  }

  #leaveAsleep(slot: Slot, { message: reason }: Error): void {
    const isNews = slot.refusedAt === null;
    slot.start = 'asleep';
    slot.refusedAt = performance.now();
    this.#checkStart();
    if (!isNews) return;
    this.#options.log.warn(
      { ...slot.fields, code: 'SHARED_MEMORY_FULL', reason },
      `${slot.name} cannot start, because there is no room in shared memory: the node goes on with the shards it has`,
    );
    const slots = this.#slots.filter(({ refusedAt }) => refusedAt !== null).map(({ index }) => index);
    this.keep({ type: 'no-room', slots });
  }

  /** The number of shards that sleep, or are starting for the first time. */
  get unstarted(): number {
    return this.#slots.filter(({ start }) => start === 'asleep' || start === 'pending').length;
  }

  /** Returns the process of a shard, or null unless it accepts connections. */
  live(slot: number): EngineProcess | null {
    const process = this.#slots[slot].process;
    return process?.live ? process : null;
  }

  processes(): EngineProcess[] {
    return this.#slots.flatMap(({ process }) => process ?? []);
  }

  /** The process that has the mesh engine. */
  get mesh(): EngineProcess | null {
    return this.#options.mesh === null ? null : this.#slots[0].process;
  }

  /** Has a shard ask the cluster. It prefers one that answers its pings. Resolves with null if none answers. */
  async call(call: ClusterCall): Promise<ClusterReply | null> {
    const live = this.processes().filter((shard) => shard.live);
    return (live.find(({ unanswered }) => unanswered <= 1) ?? live.at(0))?.call(call) ?? null;
  }

  /** Sends a message to every engine. */
  tell(message: PrimaryMessage): void {
    for (const process of this.processes()) process.send(message);
  }

  /** Like `tell`. Later engines get the last message of its type when they are ready, before any connection. */
  keep(message: PrimaryMessage): void {
    this.#kept.set(message.type, message);
    this.tell(message);
  }

  /** Resolves when the ready engines have applied the changes. Later engines get the whole table. */
  async tellRevocations(changes: readonly Revocation[]): Promise<void> {
    const ready = this.processes().filter(({ readyAt }) => readyAt > 0);
    await Promise.all(ready.map((engine) => engine.tellRevocations(changes)));
  }

  /** Counts the connections of all shards, including connections in transit. */
  connections(): number {
    let sum = 0;
    for (const { process } of this.#slots) if (process !== null) sum += process.connections;
    return sum;
  }

  /**
   * Drains the shards and then the mesh engine, and kills any that exceed the timeout. Returns true if no
   * engine crashed or had to be killed.
   */
  async drain(timeoutMs: number): Promise<boolean> {
    this.#stop();
    const end = performance.now() + timeoutMs;
    const shardsTime = this.#options.mesh === null ? timeoutMs : Math.floor(timeoutMs * SHARDS_PART);
    for (const process of this.processes()) {
      if (process.readyAt === 0) process.kill('was not ready yet');
      else process.send({ type: 'drain', timeoutMs: shardsTime });
    }
    await this.#within(shardsTime, ({ drained, hasMesh }) => drained && hasMesh);
    this.mesh?.send({ type: 'leave' });
    await this.#within(Math.max(0, end - performance.now()), () => false);
    return !this.#lost;
  }

  /** Kills every process, and resolves when all have ended. */
  async kill(reason: string): Promise<void> {
    this.#stop();
    for (const process of this.processes()) process.kill(reason);
    await this.#until(() => false);
  }

  /** Like `#until`, but kills the processes that take longer than `timeoutMs`. */
  async #within(timeoutMs: number, isDone: (process: EngineProcess) => boolean): Promise<void> {
    const timer = setTimeout(() => {
      for (const process of this.processes()) if (!isDone(process)) process.kill('did not drain in time');
    }, timeoutMs);
    await this.#until(isDone);
    clearTimeout(timer);
  }

  #stop(): void {
    this.#stopping = true;
    clearInterval(this.#pings);
    for (const slot of this.#slots) clearTimeout(slot.restart);
    this.#queued.length = 0;
    this.#settleStart?.(new FlowbusError('SHUTTING_DOWN', 'stopped before the shards were ready'));
  }

  /** Resolves when every process has ended or `isDone`. */
  #until(isDone: (process: EngineProcess) => boolean): Promise<void> {
    return new Promise((resolve) => {
      this.#awaited.add({ isDone, resolve });
      this.#checkEnded();
    });
  }

  #checkEnded(): void {
    for (const waiting of this.#awaited) {
      if (!this.processes().every(waiting.isDone)) continue;
      this.#awaited.delete(waiting);
      waiting.resolve();
    }
  }

  #enqueue(slot: Slot): void {
    this.#queued.push(slot);
    this.#forkQueued();
  }

  #loaded(slot: Slot): void {
    this.#loading.delete(slot);
    this.#forkQueued();
  }

  #forkQueued(): void {
    while (this.#queued.length > 0 && this.#loading.size < LOADING_AT_ONCE) this.#fork(this.#queued.shift()!);
  }

  #fork(slot: Slot): void {
    const isWoken = slot.hasNeverRun;
    slot.incarnation++;
    slot.hasNeverRun = false;
    const epochs = this.#slots.map(({ incarnation }) => incarnation);
    if (this.#options.mesh !== null) epochs.push(epochs[0]);
    const asleep = this.#slots
      .filter(({ hasNeverRun, index }) => hasNeverRun && index !== slot.index)
      .map(({ index }) => index);
    let process: EngineProcess;
    try {
      const boot = this.#options.boot(slot.index, slot.incarnation, epochs, asleep, isWoken);
      process = new EngineProcess(slot.exec, boot, this.#options.shared(), {
        onReady: (engine) => this.#onReady(slot, engine),
        onDrained: (engine) => this.#onDrained(engine),
        onWatched: () => this.#options.listener.onWatched(),
        onUnknownKey: () => this.#options.listener.onUnknownKey(),
        onBusy: (engine, report) => this.#options.listener.onBusy(engine.slot, report),
        onUnsettled: (engine) => this.#options.listener.onUnsettled(engine.slot),
        onWake: (index) => this.wake(index),
        onAsk: (query) => this.#options.listener.onAsk(query),
        onNote: (event) => this.#options.listener.onNote(event),
        onRevoke: (revocations) => this.#options.revocations.add(revocations),
        onJoined: () => this.#options.listener.onMesh(),
        onAdoptReplicas: () => this.#options.listener.onAdoptReplicas(),
        onRestoring: (engine) => this.#onRestoring(slot, engine),
        onEnd: (engine, reason, returned) => this.#onEnd(slot, engine, reason, returned),
        onReturned: (connections) => this.#options.listener.onReturned(connections),
        onMove: (pending, to) => this.#options.listener.onMove(pending, to),
      });
    } catch (error) {
      // The system is out of memory or processes. Treat it like a process that died at once.
      this.#tellDown(slot);
      this.#retry(slot, error instanceof Error ? error.message : String(error), null);
      return;
    }
    slot.process = process;
    slot.late = false;
    slot.progress = { idlePings: 0, cpuTime: 0, reportedAt: 0 };
    this.#loading.add(slot);
  }

  #onRestoring(slot: Slot, engine: EngineProcess): void {
    const { cpuTime } = activityOf(engine.pid);
    slot.progress = { idlePings: 0, cpuTime, reportedAt: cpuTime };
    this.#loaded(slot);
  }

  /**
   * Kills a starting process that hangs or spins. A process that only lacks processor time may take as long
   * as it needs.
   */
  #watchStart(slot: Slot, engine: EngineProcess): void {
    const { pingInterval, readyTimeout } = this.#options.timing;
    const { progress } = slot;
    const { cpuTime, isRunnable } = activityOf(engine.pid);
    if (cpuTime - progress.cpuTime >= LEAST_PROGRESS) {
      progress.cpuTime = cpuTime;
      progress.idlePings = 0;
    } else if (!isRunnable) progress.idlePings++;
    if (Math.max(progress.idlePings * pingInterval, cpuTime - progress.reportedAt) < readyTimeout) return;
    slot.late = true;
    engine.kill(`was not ready within ${readyTimeout} ms of its last progress`);
  }

  #onReady(slot: Slot, engine: EngineProcess): void {
    this.#loaded(slot);
    this.#options.log.debug(
      { ...slot.fields, incarnation: engine.incarnation, pid: engine.pid },
      `${slot.name} is ready after ${Math.round(engine.readyAt - engine.forkedAt)} ms`,
    );
    // An engine misses the messages that arrive while its program loads.
    for (const message of this.#kept.values()) engine.send(message);
    void engine.tellRevocations([...this.#options.revocations.table]);
    for (const other of this.processes()) {
      if (other === engine || other.readyAt === 0) continue;
      other.send({ type: 'peer-up', slot: engine.slot, incarnation: engine.incarnation });
      engine.send({ type: 'peer-up', slot: other.slot, incarnation: other.incarnation });
    }
    slot.start = 'ready';
    this.#options.listener.onLive();
    this.#checkStart();
  }

  /** The mesh engine hands the last messages of shard 0 over once it hears of that shard's end. */
  #onDrained({ slot, incarnation }: EngineProcess): void {
    this.tell({ type: 'peer-down', slot, incarnation });
    this.#checkEnded();
  }

  #tellDown(slot: Slot): void {
    const { index, incarnation } = slot;
    this.tell({ type: 'peer-down', slot: index, incarnation });
    if (index !== 0 || this.#options.mesh === null) return;
    this.tell({ type: 'peer-down', slot: this.#slots.length, incarnation });
    if (!this.#restarting.has(slot)) this.#options.listener.onMesh();
  }

  #onEnd(slot: Slot, engine: EngineProcess, reason: string, returned: PendingConnection[]): void {
    slot.process = null;
    this.#loaded(slot);
    this.#tellDown(slot);
    this.#options.listener.onReturned(returned);
    if (this.#restarting.delete(slot)) {
      this.#checkEnded();
      return;
    }
    if (this.#stopping) {
      if (engine.readyAt > 0 && !(engine.hasMesh ? engine.hasLeft : engine.drained)) {
        this.#lost = true;
        this.#options.log.warn(slot.fields, `${slot.name} ended before it drained: ${reason}`);
      }
      this.#checkEnded();
      return;
    }
    const lived = engine.readyAt === 0 ? 0 : performance.now() - engine.readyAt;
    if (lived >= this.#options.timing.backoffReset) slot.failures = 0;
    this.#retry(slot, reason, engine);
  }

  #retry(slot: Slot, reason: string, engine: EngineProcess | null): void {
    const { backoffMin, backoffMax } = this.#options.timing;
    const pause = backoff(slot.failures, backoffMin, backoffMax);
    slot.failures++;
    const { incarnation, failures } = slot;
    const why = engine?.error?.message ?? reason;
    this.#options.log.error(
      { ...slot.fields, incarnation, pid: engine?.pid, failures, reason: why },
      `${slot.name} ended (${why}); it starts again in ${pause} ms`,
    );
    this.#options.listener.onReplaced(slot.name, why);
    slot.restart = setTimeout(() => this.#enqueue(slot), pause);
    if (this.#settleStart !== null && slot.start !== 'failed') this.#judgeStart(slot, reason, engine);
  }

  /** A reported error or a timeout would only repeat, so it fails the start. A crash gets more attempts. */
  #judgeStart(slot: Slot, reason: string, engine: EngineProcess | null): void {
    const given = engine?.error ?? null;
    slot.start = given !== null || slot.late || slot.failures >= START_ATTEMPTS ? 'failed' : 'pending';
    if (slot.start === 'failed') {
      this.#startError ??=
        given !== null && isErrorCode(given.code)
          ? new FlowbusError(given.code, given.message)
          : new Error(`${slot.name} does not start: ${given?.message ?? reason}`);
    }
    this.#checkStart();
  }

  #checkStart(): void {
    if (this.#slots.some(({ start }) => start === 'pending')) return;
    const ready = this.#slots.some(({ start }) => start === 'ready');
    this.#settleStart?.(ready ? null : this.#startError);
  }

  /**
   * Counts pings instead of time. If the primary itself was suspended, the whole pause counts as one ping,
   * and no engine is killed for it.
   */
  #ping(): void {
    const { pingInterval, stuckTimeout } = this.#options.timing;
    for (const process of this.processes()) {
      if (process.readyAt === 0) {
        this.#watchStart(this.#slots[process.slot], process);
        continue;
      }
      if (process.unanswered * pingInterval >= stuckTimeout) {
        process.kill(`was stuck: no answer for ${stuckTimeout} ms`);
        continue;
      }
      process.unanswered++;
      process.send({ type: 'ping' });
      excuseIfSilent(process);
    }
  }
}

function slotOf(index: number, exec: string): Slot {
  return {
    index,
    name: `shard ${index}`,
    fields: { shard: index },
    exec,
    process: null,
    incarnation: 0,
    failures: 0,
    restart: undefined,
    progress: { idlePings: 0, cpuTime: 0, reportedAt: 0 },
    hasNeverRun: true,
    refusedAt: null,
    late: false,
    start: 'asleep',
  };
}
