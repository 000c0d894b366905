/**
 * A shard's end of the channel to the primary. A shard only has to call `joinPrimary`, which answers
 * pings, reports the load and adopts connections.
 */
import type { SendHandle } from 'node:child_process';
import type { Socket } from 'node:net';
import { performance } from 'node:perf_hooks';
import { FlowbusError } from '../../../lib/errors.js';
import { linuxCall } from '../../../lib/libc.js';
import { polledTime } from '../../../lib/queues/pass.js';
import { noteShortage } from '../../base/runtime/collector.js';
import { type AdoptedSocket, socketOf } from '../../base/runtime/read-buffer.js';
import { handleOf } from '../../base/runtime/socket-handle.js';
import { copyOfState, TlsRecords } from '../../base/runtime/tls-records.js';
import type { ClusterCall, ClusterReply } from '../../live/control/cluster-call.js';
import type { Orders } from '../../live/control/orders.js';
import { PendingRequests } from '../../live/control/pending-requests.js';
import type { Answer, QueryTo } from '../../live/control/query.js';
import type { EngineEvent } from '../../live/control/recovery-views.js';
import { MemoryLevel } from '../../live/routing/memory-pressure.js';
import type { Offered } from '../../serving/admin/emergency.js';
import type { MoveMessage } from '../../serving/connections/moved-socket.js';
import type { TurnTerms } from '../../serving/handover/departures.js';
import { BusyWatch } from './busy-watch.js';
import { EngineChannel, type NewsListener, send } from './engine-channel.js';
import {
  BOOT_VARIABLE,
  type BootData,
  type ConnectionsMessage,
  type Failing,
  type HandedConnection,
  isPrimaryMessage,
} from './engine-protocol.js';
import { receiveSockets, SOCKET_PIPE_FD } from './socket-pipe.js';

/** How often an engine reports its load (ms). */
const LOAD_INTERVAL = 1000;
/** How often a shard looks whether it needs help (ms). */
const BUSY_INTERVAL = 100;
/** Limits the connections in transit to the primary. They travel one by one, and pongs queue behind them. */
const MAX_MOVING = 1024;
/** Limits the open queries to the primary, and the wait for each (ms). */
const MAX_ASKING = 256;
const ASK_TIMEOUT = 8000;

const PR_SET_PDEATHSIG = 1;
const SIGKILL = 9;

export interface PrimaryListener extends NewsListener {
  /**
   * Receives a connection for `httpServer.emit('connection', socket)`. If something is `carried`, another
   * shard has already upgraded it to a WebSocket.
   */
  onConnection(socket: Socket, carried: HandedConnection['carried'], overload?: string): void;
  /** Resolves with the number of agents that could not be handed over. */
  onRebalance?(active: number, terms: TurnTerms): Promise<number>;
  /** The primary has refused this many connections because of `connectRate`. */
  onTooFast?(connections: number): void;
  /** The primary has begun or ceased to refuse connections for lack of room. */
  onFull?(isFull: boolean): void;
  /** Like `onRights`, for the sources that cannot be read. */
  onFailing?(failing: Failing): void;
  /** Like `onRights`, for the recovery actions that are in force. */
  onOrders?(orders: Orders): void;
  /** Like `onRights`, for the number of the node's open forecasts. */
  onForecasts?(count: number): void;
  /** The primary asks the cluster. */
  onCall?(call: ClusterCall): Promise<ClusterReply>;
  /** Drain within `timeoutMs`, then call `channel.drained()`. Called once at most. */
  onDrain(timeoutMs: number): void;
  /** Returns the number of open connections. */
  connections(): number;
  /** Counts the messages since the start. */
  offered?(): Offered;
  /** The time that the mesh engine has worked so far (ms). Only shard 0 of a cluster has this. */
  meshWork?: (() => number) | undefined;
}

export interface PrimaryChannel extends EngineChannel {
  /** Resolves after the first `onRevocations`, which follows `ready`. */
  readonly firstRevocations: Promise<void>;
  /** Reports that the engine is ready. With `accept: 'primary'`, a shard gets connections from now on. */
  ready(recovered: number): void;
  /** Reports that a client has requested `/readyz`. */
  watched(): void;
  /** Asks for fresh public keys. `onKeys` follows. */
  unknownKey(): void;
  /** Reports that the engine is still reading its journal. */
  recovering(): void;
  /** From now on, reports at once when the event loop gets busy, unless that load is one mailbox. */
  watchLoop(isOneMailbox: (work: number) => boolean): void;
  /** Asks for a turn to hand over the agents whose tie has changed. `onRebalance` follows. */
  unsettled(): void;
  /** Resolves with null if the primary does not answer. */
  ask(query: QueryTo<'primary'>): Promise<Answer | null>;
  /** Writes an event to the record of recovery. */
  note(event: EngineEvent): void;
  /** Sends a paused connection to another shard. Returns false if it is closed or too many are in transit. */
  move(socket: Socket, message: MoveMessage): boolean;
  /** Reports the end of the drain. The process then exits with code 0, unless it has the mesh engine. */
  drained(): void;
}

/**
 * Returns the boot data of this process.
 * @throws Error if no primary forked this process
 */
export function readBootData(environment: NodeJS.ProcessEnv = process.env): BootData {
  const text = environment[BOOT_VARIABLE];
  if (text === undefined) throw new Error(`${BOOT_VARIABLE} is not set: only the primary starts shards`);
  return JSON.parse(text) as BootData;
}

/**
 * Opens the sockets from the primary, and puts back the bytes that the primary has read. Call it
 * synchronously from the `message` event, before anything is read from the handle.
 */
export function adoptConnections(
  { connections }: ConnectionsMessage,
  handle: unknown,
  emit: PrimaryListener['onConnection'],
): void {
  const sockets = (handle ? [handle] : receiveSockets(SOCKET_PIPE_FD)).map(socketOf);
  for (const [index, socket] of sockets.entries()) {
    const { head, carried, overload, tls } = connections[index];
    if (tls !== undefined) socket.secure(new TlsRecords(copyOfState(tls)));
    // The shard batches writes itself, so Nagle's algorithm would only add delay.
    socket.setNoDelay(true);
    socket.unshift(head);
    emit(socket, carried, overload);
  }
}

/**
 * Asks the kernel to kill this process when the primary dies (Linux, prctl(2)), even if it is too busy to
 * notice the closed channel. On other systems an engine exits at the next cycle of its event loop.
 */
function dieWithParent(): void {
  const prctl = linuxCall('int prctl(int option, ulong arg2, ulong arg3, ulong arg4, ulong arg5)');
  prctl?.(PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0);
}

/** The true length of an interval (ms), the fraction of it that the loop was awake, and the mesh engine's part of that. */
type OnSample = (period: number, awake: number, mesh: number) => void;

/** Calls `onSample` after each interval (ms). */
function sampleLoop(interval: number, meshWork: () => number, onSample: OnSample): void {
  let before = performance.eventLoopUtilization();
  let meshBefore = meshWork();
  let polledBefore = polledTime();
  setInterval(() => {
    const now = performance.eventLoopUtilization();
    const { active, idle } = performance.eventLoopUtilization(now, before);
    const period = active + idle;
    const awake = active - (polledTime() - polledBefore);
    const mesh = Math.min(awake, meshWork() - meshBefore);
    [before, polledBefore, meshBefore] = [now, polledTime(), meshWork()];
    onSample(period, awake / period, mesh / period);
  }, interval).unref();
}

/** Milliseconds, for all threads of this process, and without polling. */
function processorTime(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000 - polledTime();
}

/** Reports why this engine cannot continue, then exits with code 1. */
export function reportFailure(code: string, message: string): void {
  send({ type: 'failed', code, message }, () => process.exit(1));
}

/** Like `reportFailure`, for an error of the start. */
export function reportError(error: unknown): void {
  const code = error instanceof FlowbusError ? error.code : 'INTERNAL';
  reportFailure(code, error instanceof Error ? error.message : String(error));
}

/** Starts to listen to the primary. Call it once and early. From then on the primary handles signals. */
export function joinPrimary(listener: PrimaryListener): PrimaryChannel {
  let adopted = 0;
  let isWatched = false;
  let draining = false;
  let moving = 0;
  let isLoadDue = false;
  let busy = 0;
  let meshBusy = 0;
  let resident = 0;
  const { meshWork = () => 0 } = listener;
  const channel = new EngineChannel(listener);
  const asking = new PendingRequests<(answer: Answer | null) => void, 'primary'>((resolve) => resolve(null));
  const { promise: firstRevocations, resolve: onFirstRevocations } = Promise.withResolvers<void>();
  const reportLoad = (): void => {
    isLoadDue = false;
    const offered = listener.offered?.();
    send({ type: 'load', connections: listener.connections(), adopted, busy, meshBusy, resident, offered });
  };
  const reportLoadSoon = (): void => {
    if (!isLoadDue) setImmediate(reportLoad);
    isLoadDue = true;
  };

  dieWithParent();
  // Ctrl-C and some service managers signal the whole process group. Only the primary starts a drain.
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => {});
  process.on('message', (message: unknown, handle: unknown) => {
    if (!isPrimaryMessage(message)) return;
    switch (message.type) {
      case 'connections':
        adopted = message.serial;
        // The primary counts a connection against `maxConnections` until it learns that it has closed.
        adoptConnections(message, handle, (socket, carried, overload) =>
          listener.onConnection(socket.on('close', reportLoadSoon), carried, overload),
        );
        reportLoadSoon();
        break;
      case 'ping':
        send({ type: 'pong' });
        break;
      case 'memory':
        noteShortage(message.level !== MemoryLevel.normal);
        resident = process.memoryUsage.rss();
        break;
      case 'too-fast':
        listener.onTooFast?.(message.connections);
        break;
      case 'full':
        listener.onFull?.(message.isFull);
        break;
      case 'revocations':
        onFirstRevocations();
        send({ type: 'has-revocations' });
        break;
      case 'answer':
        asking.take(message.ref)?.(message.answer);
        break;
      case 'call':
        void listener
          .onCall?.(message.call)
          .catch(() => null)
          .then((reply) => send({ type: 'reply', ref: message.ref, reply }));
        break;
      case 'forecasts':
        listener.onForecasts?.(message.count);
        break;
      case 'orders':
        listener.onOrders?.(message.orders);
        break;
      case 'failing':
        listener.onFailing?.(message.failing);
        break;
      case 'rebalance':
        void listener
          .onRebalance?.(message.active, message.terms)
          .then((left) => send({ type: 'rebalanced', left }));
        break;
      case 'drain':
        if (!draining) listener.onDrain(message.timeoutMs);
        draining = true;
        break;
    }
  });

  return Object.assign(channel, {
    firstRevocations,
    ready(recovered) {
      send({ type: 'ready', recovered });
      sampleLoop(LOAD_INTERVAL, meshWork, (_period, awake, mesh) => {
        [busy, meshBusy] = [awake, mesh];
        reportLoad();
      });
    },
    watchLoop(isOneMailbox) {
      const watch = new BusyWatch();
      let before = processorTime();
      sampleLoop(BUSY_INTERVAL, meshWork, (period, awake, mesh) => {
        const work = processorTime() - before;
        before += work;
        // No shard can help with one mailbox, so that time counts as calm.
        const fraction = isOneMailbox(work) ? 0 : awake;
        const report = watch.sample(fraction, period, work, listener.connections(), mesh);
        if (report === null) return;
        // The last whole second may have been calm.
        [busy, meshBusy] = [awake, mesh];
        reportLoad();
        send({ type: 'busy', report });
      });
    },
    unsettled() {
      send({ type: 'unsettled' });
    },
    async ask(query) {
      if (asking.size >= MAX_ASKING) return null;
      return new Promise((resolve) =>
        send({ type: 'ask', ref: asking.add('primary', resolve, { ms: ASK_TIMEOUT }), query }),
      );
    },
    note(event) {
      send({ type: 'note', event });
    },
    watched() {
      if (!isWatched) send({ type: 'watched' });
      isWatched = true;
    },
    unknownKey() {
      send({ type: 'unknown-key' });
    },
    recovering() {
      send({ type: 'recovering' });
    },
    move(socket, message) {
      const handle = handleOf(socket);
      if (handle === null || moving === MAX_MOVING) return false;
      moving++;
      const tls = (socket as AdoptedSocket).tls?.leave();
      process.send?.({ ...message, tls }, handle as SendHandle, undefined, () => {
        moving--;
        // The primary gets its own copy of the descriptor, so this one can be closed.
        socket.destroy();
      });
      return true;
    },
    drained() {
      send({ type: 'drained' }, () => listener.meshWork === undefined && process.exit(0));
    },
  } satisfies Omit<PrimaryChannel, keyof EngineChannel>);
}
