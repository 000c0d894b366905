/**
 * Decides how many shards serve agents. These *active* shards have the first slots. A message between two
 * shards wakes two processes, so it is cheapest and quickest on as few shards as can carry the load.
 *
 * When the number changes, one shard after the other hands its misplaced agents over (shards/serving/handover/). A shard
 * may also ask for such a turn, for agents that belong with their mailbox.
 *
 * In a cluster, shard 0 stays active but takes no agents while the mesh engine needs its core (mesh-core.ts).
 */
import { backoff, sleep } from '../../../lib/repeating.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { BUSY, type BusyReport, SATURATED } from './busy-watch.js';
import type { EngineProcess } from './engine-process.js';
import { gainsFromOwnCore, MeshCore } from './mesh-core.js';
import type { Supervisor } from './supervisor.js';

/** The node shrinks if fewer shards would have been at most this busy for `calmTime`. */
const CALM = BUSY / 2;
/** One more shard starts when the active ones have this many connections each. */
const MANY_CONNECTIONS = 8192;
/**
 * From this many connections on, a spare shard runs beside the active ones. It takes 35 MiB. A sudden load
 * then gets a second shard after 0.7 s instead of 1.2 s.
 */
const SPARE_FROM = 16;
/**
 * Agents move only for a load that lasts this long (ms). A load is much lighter once V8 has compiled its code.
 * A shard that is not saturated keeps up, so it can wait longer.
 */
const LEAST_DURATION = { busy: 1500, saturated: 600 };
/** The pause before agents that could not move are tried again (ms). It doubles from the first to the last. */
const FIRST_RETRY = 20;
const LAST_RETRY = 2000;
/** Agents move to their mailbox until its shard uses this fraction of its file descriptors. */
const MOST_FILES = 0.75;
/** The pause before a shard gets another turn that it has asked for, if some agents could not move (ms). */
const ASKED_RETRY = 500;
/**
 * A rebalancing misses the agents that are still in their handshake or hello. So another follows after `delay` ms.
 * A node with more than `connections` skips that round, which would move most agents of a TLS burst.
 */
const SECOND_ROUND = { delay: 2000, connections: 256 };

/** All values are milliseconds. */
export interface ScalerTiming {
  checkInterval: number;
  calmTime: number;
}

export const SCALER_TIMING: ScalerTiming = { checkInterval: 1000, calmTime: 60_000 };

export interface ScalerOptions {
  /** The bounds of the number of active shards. */
  least: number;
  most: number;
  /** The cores that the node may use. */
  cores: number;
  /** Connections for which a shard has file descriptors. */
  maxPerShard: number;
  /** The number of shards that the waiting TLS handshakes could keep busy. */
  shardsForHandshakes?(): number;
  timing: ScalerTiming;
  supervisor: Pick<Supervisor, 'live' | 'wake' | 'processes' | 'connections'>;
  log: Pick<NodeLog, 'info'>;
  /** New connections must go to the first `active` shards from now on, except to shard 0 if `sparesFirst`. */
  onActive(active: number, sparesFirst: boolean): void;
  /** The number of active shards has changed. `reason` is a clause. */
  onScaled?(before: number, active: number, reason: string): void;
}

export class Scaler {
  readonly #options: ScalerOptions;
  #active: number;
  readonly #meshCore = new MeshCore();
  /** The shards that do not know the number of active shards yet, or still have misplaced agents. */
  readonly #unbalanced = new Set<number>();
  #isRebalancing = false;
  #activations = 0;
  /** The shards that have asked for a turn, until they may ask again. */
  readonly #asking = new Set<number>();
  /** Resolves when all turns so far have ended. */
  #turns: Promise<unknown> = Promise.resolve();
  #isStopped = false;
  /** When the last rebalancing ended, or infinity during one. Earlier reports show an outdated load. */
  #settledAt = 0;
  /** For each check of the last `calmTime`, the number of shards that would have been enough. */
  readonly #needs: number[] = [];
  /** No active shard was live at the last check. */
  #wasDown = false;
  /** The least number of active shards that recovery has ordered. */
  #ordered = 0;
  #timer: NodeJS.Timeout | undefined;
  #retry: NodeJS.Timeout | undefined;
  #secondRound: NodeJS.Timeout | undefined;

  constructor(options: ScalerOptions) {
    this.#options = options;
    this.#active = options.least;
  }

  get active(): number {
    return this.#active;
  }

  /** Shard 0 leaves its core to the mesh engine. */
  get sparesFirst(): boolean {
    return this.#meshCore.isOwn;
  }

  start(): void {
    const { least, most, timing } = this.#options;
    this.#settledAt = performance.now();
    if (least < most) this.#timer = setInterval(() => this.#check(), timing.checkInterval);
  }

  stop(): void {
    this.#isStopped = true;
    clearInterval(this.#timer);
    clearTimeout(this.#retry);
    clearTimeout(this.#secondRound);
    this.#timer = undefined;
  }

  /** Keeps at least this many shards active, as far as the node may have them. 0 ends that. */
  keepAtLeast(shards: number): void {
    this.#ordered = shards;
    this.#meetOrder();
  }

  #meetOrder(): void {
    if (this.#ordered > this.#active) this.#need(this.#ordered, `recovery asks for ${this.#ordered} shards`);
  }

  /** False before `start`, after `stop`, and if the number of shards is fixed. */
  get #isRunning(): boolean {
    return this.#timer !== undefined;
  }

  /**
   * A shard needs help, so further shards start at once. They get agents only if the load outlasts both
   * LEAST_DURATION and their start.
   */
  onBusy(slot: number, { busy, mesh, period, duration }: BusyReport): void {
    const { supervisor, cores, timing } = this.#options;
    const connections = supervisor.live(slot)?.connections ?? 0;
    const begin = performance.now() - period;
    if (slot >= this.#active || begin < this.#settledAt) return;
    // The agents of a dead shard have reconnected to the others. They return only for a load, because they
    // would lose their connections again if that shard kept crashing.
    const restarted = this.#activeShards().find(({ live, readyAt }) => live && readyAt > this.#settledAt);
    if (restarted !== undefined) {
      this.#activate(this.#active, `shard ${restarted.slot} has restarted`);
      return;
    }
    // The mesh engine cannot move, and shard 0 has given its agents away, unless another shard is down.
    const isOneDown = this.#activeShards().filter(({ live }) => live).length < this.#active;
    if (slot === 0 && this.sparesFirst && !isOneDown) return;
    // A shard that waits for a core looks busy too. Shards beyond the cores would only add wake-ups.
    const helpers = busy < SATURATED ? 1 : connections - (gainsFromOwnCore(mesh, busy - mesh, 2) ? 0 : 1);
    const wanted = this.#wake(Math.min(cores, this.#active + helpers));
    if (duration < (busy < SATURATED ? LEAST_DURATION.busy : LEAST_DURATION.saturated)) return;
    const reason = `shard ${slot} is ${Math.round(100 * busy)} % busy`;
    // Another shard may take the agents of shard 0 without a start.
    if (slot === 0 && !this.sparesFirst && gainsFromOwnCore(...this.#loads(), this.#active)) {
      this.#activate(this.#active, reason);
      return;
    }
    const ready = this.#readyAt(begin, wanted);
    // Waiting for all saves agents a second move, but a shard that does not start must not stop the others.
    if (ready === wanted || this.#readyAt(begin - timing.checkInterval, wanted) > this.#active)
      this.#grow(ready, reason);
  }

  /** A shard has agents whose tie to a shard has changed. This also happens if the number of shards is fixed. */
  async onUnsettled(slot: number): Promise<void> {
    if (this.#asking.has(slot)) return;
    this.#asking.add(slot);
    if ((await this.#turn(slot, true)) > 0) await sleep(ASKED_RETRY, { ref: false });
    this.#asking.delete(slot);
  }

  /** Call this before a connection is placed, and when a shard has started. */
  onConnection(): void {
    const { supervisor, cores } = this.#options;
    const connections = supervisor.connections();
    this.#meetOrder();
    this.#need(
      this.#shardsFor(connections) + Number(this.sparesFirst),
      `the node has ${connections} connections`,
    );
    this.#need(Math.min(cores, this.#options.shardsForHandshakes?.() ?? 0), 'TLS handshakes are waiting');
    if (connections >= SPARE_FROM) this.#wake(Math.min(cores, this.#active + 1));
  }

  #shardsFor(connections: number): number {
    return Math.ceil(connections / Math.min(MANY_CONNECTIONS, this.#options.maxPerShard / 2));
  }

  /** Wakes shards up to this number, and uses those that are ready. */
  #need(shards: number, reason: string): void {
    this.#grow(this.#readyAt(performance.now(), this.#wake(shards)), reason);
  }

  /** Starts the first `shards` shards, as far as the node may have them. Returns how many that are. */
  #wake(shards: number): number {
    const wanted = this.#isRunning ? Math.min(shards, this.#options.most) : 0;
    for (let slot = this.#active; slot < wanted; slot++) this.#options.supervisor.wake(slot);
    return wanted;
  }

  /** How many of the `wanted` shards could have been active at `time`, without a gap between their slots. */
  #readyAt(time: number, wanted: number): number {
    const { supervisor } = this.#options;
    let count = this.#active;
    while (count < wanted && (supervisor.live(count)?.readyAt ?? Number.POSITIVE_INFINITY) <= time) count++;
    return count;
  }

  #grow(active: number, reason: string): void {
    if (active > this.#active) this.#activate(active, reason);
  }

  #check(): void {
    this.#meetOrder();
    this.#shrink();
    if (this.#meshCore.isNeedless(...this.#loads(), this.#active))
      this.#activate(this.#active, 'the mesh needs no core of its own');
    const isDown = !this.#activeShards().some(({ live }) => live);
    if (isDown && this.#wasDown) this.#need(this.#active + 1, 'no shard takes agents');
    this.#wasDown = isDown;
  }

  #activeShards(): EngineProcess[] {
    return this.#options.supervisor.processes().filter(({ slot }) => slot < this.#active);
  }

  /** The work of the mesh engine, and that of the active shards, in cores. */
  #loads(): [mesh: number, agents: number] {
    const mesh = this.#options.supervisor.live(0)?.meshBusy ?? 0;
    return [mesh, this.#activeShards().reduce((sum, { busy }) => sum + busy, -mesh)];
  }

  #shrink(): void {
    const { supervisor, least, timing } = this.#options;
    const busy = this.#activeShards().reduce((sum, shard) => sum + shard.busy, 0);
    const needs = this.#needs;
    // Like CALM, the doubled connections leave room, so that the node does not grow again at once.
    needs.push(Math.max(least, Math.ceil(busy / CALM), this.#shardsFor(2 * supervisor.connections())));
    if (needs.length * timing.checkInterval < timing.calmTime) return;
    const enough = Math.max(this.#ordered, ...needs);
    needs.shift();
    // Shard 0 may be the only one left to take the agents.
    if (enough >= this.#active || supervisor.live(0) === null) return;
    this.#activate(enough, 'the load has fallen');
  }

  #activate(active: number, reason: string): void {
    const { log, most, onActive, onScaled } = this.#options;
    const before = this.#active;
    for (let slot = 0; slot < Math.max(active, this.#active); slot++) this.#unbalanced.add(slot);
    this.#active = active;
    this.#meshCore.decide(...this.#loads(), active);
    const { sparesFirst } = this;
    this.#needs.length = 0;
    this.#activations++;
    this.#settledAt = Number.POSITIVE_INFINITY;
    const rest = sparesFirst ? ', and leave shard 0 to the mesh' : '';
    log.info(
      { active },
      `${reason}: agents now use ${active - Number(sparesFirst)} of ${most} shards${rest}`,
    );
    onActive(active, sparesFirst);
    if (active !== before) onScaled?.(before, active, reason);
    void this.#rebalance();
    clearTimeout(this.#secondRound);
    this.#secondRound = setTimeout(() => this.#placeLatecomers(), SECOND_ROUND.delay);
  }

  #placeLatecomers(): void {
    const { supervisor } = this.#options;
    if (supervisor.connections() > SECOND_ROUND.connections) return;
    for (const { slot } of supervisor.processes()) this.#unbalanced.add(slot);
    void this.#rebalance();
  }

  /** Asks the unbalanced shards one by one, and again after `pause` if some agents could not move. */
  async #rebalance(pause = FIRST_RETRY): Promise<void> {
    if (this.#isRebalancing) return;
    clearTimeout(this.#retry);
    this.#isRebalancing = true;
    const activations = this.#activations;
    for (const slot of [...this.#unbalanced]) {
      this.#unbalanced.delete(slot);
      const left = await this.#turn(slot, false);
      if (!this.#isRunning) return;
      if (left > 0) this.#unbalanced.add(slot);
    }
    this.#isRebalancing = false;
    if (activations !== this.#activations) return this.#rebalance();
    this.#settledAt = Math.min(this.#settledAt, performance.now());
    if (this.#unbalanced.size > 0)
      this.#retry = setTimeout(() => this.#rebalance(backoff(1, pause, LAST_RETRY)), pause);
  }

  /** Lets a shard hand over once no other one does. Resolves with the number of agents that could not move. */
  #turn(slot: number, onlyUnsettled: boolean): Promise<number> {
    const { supervisor, most, maxPerShard } = this.#options;
    const turn = this.#turns.then(() => {
      const shard = this.#isStopped ? null : supervisor.live(slot);
      const spare = Array.from({ length: most }, (_, other) =>
        Math.floor(MOST_FILES * maxPerShard - (supervisor.live(other)?.connections ?? 0)),
      );
      return shard?.rebalance(this.#active, { onlyUnsettled, spare, sparesFirst: this.sparesFirst }) ?? 0;
    });
    this.#turns = turn;
    return turn;
  }
}
