/** The primary's view of one engine process, from fork to exit. */

import type { SendHandle } from 'node:child_process';
import cluster, { type Worker } from 'node:cluster';
import { existsSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { getHeapStatistics } from 'node:v8';
import { memoryPlanFor } from '../../../lib/config/memory-plan.js';
import { needsTokens } from '../../../lib/config/secrets.js';
import type { FlowbusError } from '../../../lib/errors.js';
import type { Excuse } from '../../../lib/mesh.js';
import type { Revocation } from '../../../lib/security/revocations.js';
import { socketOf } from '../../base/runtime/read-buffer.js';
import { handleOf, type PendingConnection, stopReading } from '../../base/runtime/socket-handle.js';
import type { ClusterCall, ClusterReply } from '../../live/control/cluster-call.js';
import { PendingRequests } from '../../live/control/pending-requests.js';
import type { Answer, QueryTo } from '../../live/control/query.js';
import type { EngineEvent } from '../../live/control/recovery-views.js';
import type { Offered } from '../../serving/admin/emergency.js';
import type { MoveMessage } from '../../serving/connections/moved-socket.js';
import type { TurnTerms } from '../../serving/handover/departures.js';
import type { BusyReport } from './busy-watch.js';
import {
  BOOT_VARIABLE,
  type BootData,
  type ConnectionsMessage,
  type EngineMessage,
  type HandedConnection,
  hasMeshEngine,
  isEngineMessage,
  type PrimaryMessage,
} from './engine-protocol.js';
import { MAX_SOCKETS, SOCKET_PIPE_FD, sendSockets } from './socket-pipe.js';

export interface EngineListener {
  onReady(engine: EngineProcess): void;
  /** The mesh engine reports that the node may accept agents. */
  onJoined(): void;
  /** The shard has drained, and its process lives on for the mesh engine. */
  onDrained(engine: EngineProcess): void;
  onWatched(): void;
  onAdoptReplicas(): void;
  onUnknownKey(): void;
  /** The engine is still reading its journal, and is making progress. */
  onRestoring(engine: EngineProcess): void;
  /** Called once per process, however it ended. `returned` has the connections that did not reach it. */
  onEnd(engine: EngineProcess, reason: string, returned: PendingConnection[]): void;
  /** These connections could not be sent to the engine. */
  onReturned(connections: PendingConnection[]): void;
  /** See the messages `busy`, `unsettled` and `wake`. */
  onBusy(engine: EngineProcess, report: BusyReport): void;
  onUnsettled(engine: EngineProcess): void;
  onWake(slot: number): void;
  /** See `RevocationStore.add`. */
  onRevoke(revocations: readonly Revocation[]): Promise<boolean>;
  /** Must not reject. */
  onAsk(query: QueryTo<'primary'>): Promise<Answer | null>;
  onNote(event: EngineEvent): void;
  /** The engine gives up a connection whose session is on shard `slot`. */
  onMove(pending: PendingConnection, slot: number): void;
}

export interface EngineError {
  code: string;
  message: string;
}

const MIB = 1024 * 1024;
/**
 * Tunes glibc's allocator. Other systems ignore these settings.
 *
 * Node allocates 64 KiB for each read from a socket, and frees most of it at once. By default glibc returns
 * the end of its heap to the kernel whenever 128 KiB are free there. Touching these pages again causes 18,000
 * page faults a second in a busy shard. Huge pages cut the faults for a journal's messages by a factor of
 * 512. A second arena, for V8's helper thread, would keep 3 MiB that the engine cannot use.
 */
const MALLOC = [
  'glibc.malloc.hugetlb=1',
  'glibc.malloc.arena_max=1',
  `glibc.malloc.trim_threshold=${64 * 1024 * 1024}`,
  `glibc.malloc.mmap_threshold=${4 * 1024 * 1024}`,
];
/** Connections that may wait for one engine. Their data stays in the kernel, so each costs one descriptor. */
const MAX_QUEUE = 1024;
/**
 * New connections in one batch on a node with tokens or TLS. A shard gets one batch in each cycle, and an
 * upgrade, a token and a hello take it about a millisecond. So a flood of connections keeps its cycles short.
 */
export const SECURED_BATCH = 2;
/**
 * While more connections wait on such a node, the shard gets this pause after each batch (ms). A shard that never
 * sleeps loses its core to other processes for several milliseconds at a time.
 */
export const SECURED_PAUSE = 3;
/** Time that an engine has to exit after it has closed its channel (ms). */
const EXIT_GRACE = 2000;

/** Options for Node, in addition to the primary's own. `memory` is that of the node. */
export function nodeOptions(memory: number): string[] {
  const { heap, young } = memoryPlanFor(memory);
  return [
    // An engine has one core. V8's four helper threads would take the cores of the other engines.
    '--v8-pool-size=1',
    `--max-semi-space-size=${young / MIB}`,
    ...heapOptions(heap),
    `--require=${fileURLToPath(new URL('./builtin-cache.cjs', import.meta.url))}`,
  ];
}

/** Raises V8's limit for the heap to that of the memory plan, unless the user has chosen one. */
function heapOptions(heap: number): string[] {
  const isChosen = /--max.(old.space|heap).size/.test(`${process.execArgv} ${process.env.NODE_OPTIONS}`);
  return isChosen || getHeapStatistics().heap_size_limit >= heap
    ? []
    : [`--max-old-space-size=${heap / MIB}`];
}

function descriptorOf(socket: object): number {
  return handleOf(socket)?.fd ?? -1;
}

export class EngineProcess {
  readonly slot: number;
  readonly incarnation: number;
  readonly forkedAt: number;
  /** The mesh engine runs in this process too. */
  readonly hasMesh: boolean;
  /** When the engine became ready, or 0 before that. Like `forkedAt`, in monotonic milliseconds. */
  readyAt = 0;
  /** The engine accepts connections. */
  live = false;
  /** Messages that its journal held when it was ready. */
  recovered = 0;
  /** The addresses at which other nodes can join. Only a process whose mesh engine listens has any. */
  addresses: readonly string[] = [];
  excuses: readonly Excuse[] = [];
  /** The shard has reported that its drain is complete. */
  drained = false;
  /** The mesh engine has reported that it has left the cluster. */
  hasLeft = false;
  /** The error that the engine reported before it ended, if any. */
  error: EngineError | null = null;
  /** Pings since its last pong. */
  unanswered = 0;
  /** The fraction of a recent second that its event loop worked, and the mesh engine's part of that. */
  busy = 0;
  meshBusy = 0;
  offered: Offered = { all: 0, low: 0 };
  /** Its resident memory, as last reported (bytes). */
  resident = 0;
  readonly #engine: Worker;
  readonly #pipe: object | null;
  readonly #listener: EngineListener;
  /** The most new connections in one batch. */
  readonly #mostNew: number;
  /** The connection that waits in Node's channel. Pings queue behind it, so the others wait in `#queue`. */
  #inChannel: PendingConnection | null = null;
  /** The engine has not confirmed the last sockets in the pipe. Further ones gather in `#queue`. */
  #isPipeBusy = false;
  #isPausing = false;
  #queue: PendingConnection[] = [];
  #serial = 0;
  #adopted = 0;
  #open = 0;
  #ended = false;
  #killReason = '';
  #exitTimer: NodeJS.Timeout | undefined;
  #onRebalanced: (left: number) => void = () => {};
  /** One callback for each `revocations` message that the engine has not answered yet. */
  readonly #onHasRevocations: (() => void)[] = [];
  readonly #calls = new PendingRequests<(reply: ClusterReply | null) => void>((resolve) => resolve(null));

  /** Forks the program `exec`, which inherits the descriptors `shared`. Throws if the system refuses at once. */
  constructor(exec: string, boot: BootData, shared: readonly number[], listener: EngineListener) {
    this.slot = boot.slot;
    this.incarnation = boot.incarnation;
    this.forkedAt = performance.now();
    this.hasMesh = hasMeshEngine(boot);
    this.#listener = listener;
    this.#mostNew =
      needsTokens(boot.config) || boot.config.tlsCertFile !== undefined ? SECURED_BATCH : MAX_SOCKETS;
    const execArgv = [...process.execArgv, ...nodeOptions(boot.config.memory)];
    const stdio = ['inherit', 'inherit', 'inherit', 'ipc', 'pipe', ...shared];
    // These settings are global, so another node in this process may have changed them.
    cluster.setupPrimary({ exec, args: [], execArgv, serialization: 'advanced', stdio });
    // An update of Node.js may have removed the program of this process. Linux still has it under this name.
    if (process.platform === 'linux' && !existsSync(process.execPath)) process.execPath = '/proc/self/exe';
    const { GLIBC_TUNABLES: own } = process.env;
    // The user's own tunables come last, so they win.
    const tunables = own ? [...MALLOC, own] : MALLOC;
    this.#engine = cluster.fork({
      [BOOT_VARIABLE]: JSON.stringify(boot),
      GLIBC_TUNABLES: tunables.join(':'),
    });
    // Another fork in this process must not get the descriptors.
    cluster.setupPrimary({ stdio: undefined });
    // The pipe is reset if the engine dies with unread sockets. A failed fork has no `stdio`.
    this.#pipe = this.#engine.process.stdio?.[SOCKET_PIPE_FD]?.on('error', () => {}) ?? null;
    this.#engine.on('message', (message: unknown, handle: unknown) => {
      if (!isEngineMessage(message)) return;
      // Handle a move even after the process has ended, because the connection is still alive.
      if (message.type === 'move') this.#onMove(message, handle);
      else this.#onMessage(message);
    });
    this.#engine.on('error', (error) => {
      // A failed fork emits no 'exit'. Any other error concerns the channel, which emits 'disconnect'.
      if (this.pid === undefined) this.#end(error.message);
    });
    this.#engine.on('disconnect', () => {
      this.live = false;
      this.#exitTimer = setTimeout(() => this.kill('closed its channel'), EXIT_GRACE);
    });
    this.#engine.on('exit', (code, signal) => this.#end(signal ?? `code ${code}`));
  }

  get pid(): number | undefined {
    return this.#engine.process.pid;
  }

  /** Open connections, including connections in transit. */
  get connections(): number {
    return this.#open + (this.#serial - this.#adopted) + this.#queue.length;
  }

  /** The connections that still wait in the primary. */
  get queued(): number {
    return this.#queue.length;
  }

  /** Queues a connection for the engine. Returns false if the engine is not live or its queue is full. */
  deliver(pending: PendingConnection): boolean {
    if (!this.live || this.#queue.length >= MAX_QUEUE) return false;
    this.#queue.push(pending);
    this.#pump();
    return true;
  }

  /** Removes and returns the connections that still wait in the primary. */
  takeQueue(): PendingConnection[] {
    const queue = this.#queue;
    this.#queue = [];
    return queue;
  }

  /** Resolves with the number of misplaced agents that the shard still has. Only one call may be pending. */
  rebalance(active: number, terms: TurnTerms): Promise<number> {
    return new Promise((resolve) => {
      this.#onRebalanced = resolve;
      this.send({ type: 'rebalance', active, terms });
    });
  }

  /** Resolves when the engine has applied the revocations, or has ended. */
  tellRevocations(revocations: readonly Revocation[]): Promise<void> {
    return new Promise((resolve) => {
      this.#onHasRevocations.push(resolve);
      this.send({ type: 'revocations', revocations });
    });
  }

  /** Has a live shard ask the cluster. Resolves with null if the shard fails or ends. */
  call(call: ClusterCall): Promise<ClusterReply | null> {
    return new Promise((resolve) =>
      this.send({ type: 'call', ref: this.#calls.add(this.slot, resolve), call }),
    );
  }

  send(message: PrimaryMessage): void {
    // Errors are ignored: a broken channel makes the process exit, which has its own event.
    if (!this.#ended) this.#engine.send(message, () => {});
  }

  kill(reason: string): void {
    if (this.#ended) return;
    this.#killReason ||= reason;
    this.live = false;
    this.#engine.process.kill('SIGKILL');
  }

  #pump(): void {
    if (this.#isPipeBusy || this.#inChannel !== null || this.#isPausing) return;
    this.#queue = this.#queue.filter(({ socket }) => !socket.destroyed);
    if (this.#queue.length > 0 && !this.#sendThroughPipe()) this.#sendThroughChannel();
  }

  #onBatchTaken(): void {
    const isFlooded =
      this.#isPipeBusy && this.#mostNew === SECURED_BATCH && this.#queue.length > SECURED_BATCH;
    this.#isPipeBusy = false;
    if (!isFlooded) return;
    this.#isPausing = true;
    setTimeout(() => {
      this.#isPausing = false;
      if (!this.#ended) this.#pump();
    }, SECURED_PAUSE);
  }

  /** Connections from another shard have been through their upgrade, and do not count as new. */
  #nextBatch(): PendingConnection[] {
    let fresh = 0;
    return this.#queue.slice(0, MAX_SOCKETS).filter(({ carried }) => {
      if (carried === null) fresh++;
      return fresh <= this.#mostNew;
    });
  }

  #sendThroughPipe(): boolean {
    const batch = this.#nextBatch();
    const descriptors = batch.map(({ socket }) => descriptorOf(socket));
    if (this.#pipe === null || !sendSockets(descriptorOf(this.#pipe), descriptors)) return false;
    this.#isPipeBusy = true;
    this.send(this.#messageFor(this.#queue.splice(0, batch.length)));
    // The engine gets its own copies of the descriptors, so these can be closed.
    for (const { socket } of batch) socket.destroy();
    return true;
  }

  #sendThroughChannel(): void {
    const pending = this.#queue.shift()!;
    this.#inChannel = pending;
    const handle = handleOf(pending.socket) as SendHandle;
    this.#engine.send(this.#messageFor([pending]), handle, undefined, (error) => this.#onSent(error));
  }

  #messageFor(batch: readonly PendingConnection[]): ConnectionsMessage {
    this.#serial += batch.length;
    const connections = batch.map(
      ({ head, carried, overload, tls }) => ({ head, carried, overload, tls }) as HandedConnection,
    );
    return { type: 'connections', serial: this.#serial, connections };
  }

  #onSent(error: Error | null): void {
    const pending = this.#inChannel;
    if (pending === null) return;
    this.#inChannel = null;
    if (error === null) {
      pending.socket.destroy();
      this.#pump();
      return;
    }
    // The handle was valid, so the channel must be broken. Other shards get the remaining connections.
    this.kill('its channel broke');
    this.#listener.onReturned([pending, ...this.takeQueue()]);
  }

  #onMove({ slot, agentId, carried, head, tls }: MoveMessage, handle: unknown): void {
    if (handle === undefined || handle === null) return;
    const socket = socketOf(handle);
    stopReading(socket);
    // A client may disconnect at any time.
    socket.on('error', () => {});
    this.#listener.onMove({ socket, head, agentId, carried, tls }, slot);
  }

  #onMessage(message: Exclude<EngineMessage, MoveMessage>): void {
    if (this.#ended) return;
    switch (message.type) {
      case 'ready':
        if (this.readyAt > 0 || this.#killReason !== '') break;
        this.readyAt = performance.now();
        this.live = true;
        this.recovered = message.recovered;
        this.#listener.onReady(this);
        break;
      case 'listening':
        this.addresses = message.addresses;
        break;
      case 'excuses':
        this.excuses = message.excuses;
        break;
      case 'joined':
        this.#listener.onJoined();
        break;
      case 'adopt-replicas':
        this.#listener.onAdoptReplicas();
        break;
      case 'unknown-key':
        this.#listener.onUnknownKey();
        break;
      case 'watched':
        this.#listener.onWatched();
        break;
      case 'recovering':
        if (this.readyAt === 0) this.#listener.onRestoring(this);
        break;
      case 'failed':
        this.error = { code: message.code, message: message.message };
        this.live = false;
        break;
      case 'pong':
        this.unanswered = 0;
        break;
      case 'load':
        this.#open = message.connections;
        this.#adopted = message.adopted;
        this.busy = message.busy;
        this.meshBusy = message.meshBusy;
        this.offered = message.offered ?? this.offered;
        this.resident = message.resident;
        if (this.#adopted === this.#serial) this.#onBatchTaken();
        this.#pump();
        break;
      case 'busy':
        this.#listener.onBusy(this, message.report);
        break;
      case 'unsettled':
        this.#listener.onUnsettled(this);
        break;
      case 'wake':
        this.#listener.onWake(message.slot);
        break;
      case 'rebalanced':
        this.#onRebalanced(message.left);
        break;
      case 'revoke':
        void this.#listener
          .onRevoke(message.revocations)
          .catch(({ code, message }: FlowbusError) => ({ code, message }))
          .then((outcome) => this.send({ type: 'revoked', ref: message.ref, outcome }));
        break;
      case 'ask':
        void this.#listener
          .onAsk(message.query)
          .then((answer) => this.send({ type: 'answer', ref: message.ref, answer }));
        break;
      case 'reply':
        this.#calls.take(message.ref)?.(message.reply);
        break;
      case 'note':
        this.#listener.onNote(message.event);
        break;
      case 'has-revocations':
        this.#onHasRevocations.shift()?.();
        break;
      case 'drained':
        this.drained = true;
        this.live = false;
        if (this.hasMesh) this.#listener.onDrained(this);
        break;
      case 'left':
        this.hasLeft = true;
        break;
    }
  }

  #end(how: string): void {
    if (this.#ended) return;
    this.#ended = true;
    this.live = false;
    clearTimeout(this.#exitTimer);
    this.#onRebalanced(0);
    this.#calls.lost(this.slot);
    for (const resolve of this.#onHasRevocations) resolve();
    const returned = [...(this.#inChannel === null ? [] : [this.#inChannel]), ...this.takeQueue()];
    this.#inChannel = null;
    this.#listener.onEnd(this, this.#killReason === '' ? how : this.#killReason, returned);
  }
}
