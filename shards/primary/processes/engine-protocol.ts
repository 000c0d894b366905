/**
 * The protocol between the primary and its engines: the boot data and the messages of their IPC channel
 * (`process.send`, structured clone). Messages of agents never travel here.
 */

import type { BrokerConfig, Secrets } from '../../../lib/config/index.js';
import type { ErrorCode } from '../../../lib/errors.js';
import type { Excuse } from '../../../lib/mesh.js';
import type { KeySet } from '../../../lib/security/public-keys.js';
import type { Revocation } from '../../../lib/security/revocations.js';
import type { RightsFile } from '../../../lib/security/rights-file.js';
import type { ClusterCall, ClusterReply } from '../../live/control/cluster-call.js';
import type { Orders } from '../../live/control/orders.js';
import type { Answer, QueryTo } from '../../live/control/query.js';
import type { EngineEvent } from '../../live/control/recovery-views.js';
import type { MemoryLevel } from '../../live/routing/memory-pressure.js';
import type { Offered } from '../../serving/admin/emergency.js';
import type { AddedRoute } from '../../serving/connections/http/added-routes.js';
import type { MoveMessage } from '../../serving/connections/moved-socket.js';
import type { TurnTerms } from '../../serving/handover/departures.js';
import type { Certificate } from '../../serving/security/certificate-files.js';
import type { BusyReport } from './busy-watch.js';

/** The environment variable that holds the boot data, as JSON. */
export const BOOT_VARIABLE = 'FLOWBUS_BOOT';

/** The data that an engine receives when it is forked. Only the secrets in `config` can change later. */
export interface BootData {
  /** The engine's index, 0 … engines − 1. The shards come first. Then comes the mesh engine, which runs in the process of shard 0. */
  slot: number;
  /** The number of slots in the node. */
  workers: number;
  /** Counts the processes of this slot, from 1. */
  incarnation: number;
  /** The node's name: `config.node` or its default. */
  node: string;
  /** Unique for each run of the primary. */
  instance: string;
  /** The last incarnation that the primary forked in each slot, or 0. Includes this engine. */
  epochs: number[];
  /** The shards that the node has not needed so far. */
  asleep: number[];
  /** This shard was one of them until now. */
  isWoken: boolean;
  /** The number of shards that serve agents. */
  active: number;
  /** Recovery withholds jobs, so the shard must hand out none before its `orders`. These may not fit in here. */
  awaitsOrders?: boolean;
  /** The node has not accepted agents yet. */
  isStarting?: boolean;
  /** See `StartOptions`. */
  adoptsReplicas?: boolean;
  given?: readonly string[];
  /**
   * Unix time minus the monotonic clock when the node started (ms). Adding it to the monotonic clock gives a
   * time that never moves back.
   */
  clockOffset: number;
  /**
   * The process that accepts connections.
   * - `primary`: connections arrive as `connections` messages, and the engine does not listen.
   * - `self`: the engine listens at `listen` before it reports `ready`. The round robin of `node:cluster`
   *   spreads the connections.
   */
  accept: 'primary' | 'self';
  /** The node's listening address. The port is never 0. */
  listen: { host: string; port: number };
  /** The HTTP routes that a shard serves besides its own. */
  routes: readonly AddedRoute[];
  config: BrokerConfig;
}

export interface HandedConnection {
  /** The bytes already read from the connection: none before a TLS handshake, or from the request line up to 72 KiB. */
  head: Uint8Array;
  /** Null for a new connection. Otherwise see `MoveMessage`. */
  carried: MoveMessage['carried'] | null;
  /** See `PendingConnection`. */
  overload?: string;
  tls?: MoveMessage['tls'];
}

/**
 * Hands over connections, and asks for a `load` report. Their sockets wait in the socket pipe. Where that
 * does not work, the message has one connection, whose handle is the second argument of the `message` event.
 */
export interface ConnectionsMessage {
  type: 'connections';
  /** Counts the connections that the primary has sent to this engine, including these. */
  serial: number;
  connections: HandedConnection[];
}

/** Whether the revocations are on the disk, or why they were not taken. */
export type RevokeOutcome = boolean | { code: ErrorCode; message: string };

/** The memory of the whole node, in bytes. */
export interface MemoryMessage {
  type: 'memory';
  level: MemoryLevel;
  limit: number;
  used: number;
}

/** What a node reads again while it runs. `keys` is the file, and `keyFetch` the URL. */
export type Source = 'rights' | 'keys' | 'keyFetch' | 'secrets' | 'certificate';
export type Failing = Readonly<Partial<Record<Source, boolean>>>;

export type PrimaryMessage =
  | ConnectionsMessage
  | MemoryMessage
  /** The engine must answer with `pong` at once. */
  | { type: 'ping' }
  /**
   * Another engine is ready. Sent once per incarnation. After its `ready`, an engine gets one for each peer.
   */
  | { type: 'peer-up'; slot: number; incarnation: number }
  /** Another engine's process has ended, whether or not it had been ready. */
  | { type: 'peer-down'; slot: number; incarnation: number }
  /** All shards that have found no room in shared memory so far, when they were to be woken. */
  | { type: 'no-room'; slots: number[] }
  /** Secrets that replace those of the boot data. */
  | { type: 'secrets'; secrets: Secrets }
  /** The public keys that verify tokens, in the order of the issuers. */
  | { type: 'keys'; sets: readonly KeySet[] }
  /** The contents of the rights file. */
  | { type: 'rights'; file: RightsFile }
  /** The primary has refused connections because of `connectRate`. One shard counts them. */
  | { type: 'too-fast'; connections: number }
  /** Whether the primary refuses connections for lack of room. One shard reports it. */
  | { type: 'full'; isFull: boolean }
  /** Revocations to add. The first message has all of them. The engine must answer with `has-revocations`. */
  | { type: 'revocations'; revocations: readonly Revocation[] }
  /** The answer to `revoke`. */
  | { type: 'revoked'; ref: number; outcome: RevokeOutcome }
  /** The answer to `ask`. */
  | { type: 'answer'; ref: number; answer: Answer | null }
  /** The shard must answer with `reply`. */
  | { type: 'call'; ref: number; call: ClusterCall }
  /** The recovery actions that are in force. */
  | { type: 'orders'; orders: Orders }
  /** The number of the node's open forecasts. One shard shows it in its metrics. */
  | { type: 'forecasts'; count: number }
  /** The certificate and key of the agents' port. */
  | { type: 'certificate'; certificate: Certificate }
  /** Whether the last attempt to read each source has failed. One shard shows it in its metrics. */
  | { type: 'failing'; failing: Failing }
  /** The first `active` shards serve agents. Hand the misplaced ones over, and answer `rebalanced`. */
  | { type: 'rebalance'; active: number; terms: TurnTerms }
  /** Whether shard 0 leaves its core to the mesh engine, which then puts new mailboxes on other shards. */
  | { type: 'spares-first'; sparesFirst: boolean }
  /** A drain follows in a few seconds. Keep working, but fail `/readyz`. */
  | { type: 'stopping' }
  /** No more connections follow. Send goaways, flush, and report `drained` within `timeoutMs`. */
  | { type: 'drain'; timeoutMs: number }
  /** All shards have drained. The mesh engine must leave the cluster, and report `left`. */
  | { type: 'leave' };

export type EngineMessage =
  /** The shard accepts connections from now on. `recovered` counts the messages in its journal. */
  | { type: 'ready'; recovered: number }
  /** The mesh engine listens at these addresses, at which other nodes can join. */
  | { type: 'listening'; addresses: readonly string[] }
  /** The shards know the cluster, the wait for it has timed out, or the mesh engine cannot listen. */
  | { type: 'joined' }
  /** The excuses that the primary sends while this process is held up. They replace the last list. */
  | { type: 'excuses'; excuses: readonly Excuse[] }
  /** The mesh engine has left the cluster, so that all engines can start again with `replicas: 2`. */
  | { type: 'adopt-replicas' }
  /** The engine is still reading its journal. */
  | { type: 'recovering' }
  /** The engine cannot start or continue, and exits next. `code` is an error code from lib/errors. */
  | { type: 'failed'; code: string; message: string }
  | { type: 'pong' }
  /** The engine has answered `/readyz` for the first time, so a load balancer may be watching. */
  | { type: 'watched' }
  /** A token names an unknown key. The primary answers with `keys`. */
  | { type: 'unknown-key' }
  /**
   * Sent about once a second, and when connections have come or closed. `connections` counts the open ones.
   * `adopted` is the serial of the last `connections` message. The primary counts later ones as open too.
   * `busy` is the fraction of the last second that the event loop worked, and `meshBusy` the mesh engine's part of
   * that. `resident` is its memory in bytes.
   */
  | {
      type: 'load';
      connections: number;
      adopted: number;
      busy: number;
      meshBusy: number;
      resident: number;
      offered?: Offered | undefined;
    }
  /** The event loop needs help. */
  | { type: 'busy'; report: BusyReport }
  /** Agents belong on another shard because of the mailboxes that they call. Repeated until they have left. */
  | { type: 'unsettled' }
  /** A new mailbox needs this sleeping shard. */
  | { type: 'wake'; slot: number }
  /** `left` counts the misplaced agents that could not be handed over now. */
  | { type: 'rebalanced'; left: number }
  /** An operator or another node has revoked tokens. */
  | { type: 'revoke'; ref: number; revocations: readonly Revocation[] }
  | { type: 'has-revocations' }
  /** A client or another node wants the figures of this node, or calls its recovery. */
  | { type: 'ask'; ref: number; query: QueryTo<'primary'> }
  | { type: 'reply'; ref: number; reply: ClusterReply | null }
  /** An event for the record of recovery. */
  | { type: 'note'; event: EngineEvent }
  | MoveMessage
  /** The shard has notified all agents and flushed everything. Its process exits next, unless it has the mesh engine. */
  | { type: 'drained' }
  /** The mesh engine has said farewell, and its process exits next. */
  | { type: 'left' };

const ENGINE_MESSAGES = new Set([
  'ready',
  'listening',
  'joined',
  'excuses',
  'adopt-replicas',
  'recovering',
  'failed',
  'pong',
  'watched',
  'unknown-key',
  'load',
  'busy',
  'unsettled',
  'wake',
  'rebalanced',
  'revoke',
  'has-revocations',
  'ask',
  'reply',
  'note',
  'move',
  'drained',
  'left',
]);
const PRIMARY_MESSAGES = new Set([
  'connections',
  'ping',
  'peer-up',
  'peer-down',
  'no-room',
  'memory',
  'secrets',
  'keys',
  'rights',
  'too-fast',
  'full',
  'revocations',
  'revoked',
  'answer',
  'call',
  'orders',
  'forecasts',
  'certificate',
  'failing',
  'rebalance',
  'spares-first',
  'stopping',
  'drain',
  'leave',
]);

/** The boot data of the mesh engine, from that of shard 0. */
export function meshBootOf(boot: BootData): BootData {
  return { ...boot, slot: boot.config.shards };
}

/** Whether the mesh engine runs in this engine's process. */
export function hasMeshEngine({ slot, workers, config }: BootData): boolean {
  return workers > config.shards && (slot === 0 || slot === config.shards);
}

function typeOf(value: unknown): string {
  if (typeof value !== 'object' || value === null) return '';
  const type = (value as { type?: unknown }).type;
  return typeof type === 'string' ? type : '';
}

export function isEngineMessage(value: unknown): value is EngineMessage {
  return ENGINE_MESSAGES.has(typeOf(value));
}

export function isPrimaryMessage(value: unknown): value is PrimaryMessage {
  return PRIMARY_MESSAGES.has(typeOf(value));
}
