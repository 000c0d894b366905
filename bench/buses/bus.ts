/**
 * The interface that the bench needs from any bus: a server, and clients that publish, subscribe and call.
 */
import type { Priority } from '../../lib/client/index.js';

/** The bus's usual client, with its fastest settings. */
export interface BusClient {
  /** Errors, gaps and lost connections, for the report. The list is bounded. */
  readonly notes: readonly string[];
  /** Messages that the bus reported as dropped. Null if the bus does not report drops. */
  readonly missed: number | null;
  /** True if `publish` reads its payload only later, so that the caller must not change it. */
  readonly keepsPayload?: boolean;
  /**
   * Returns false when the caller should await `drained()`. Without `keepsPayload`, the caller may change the
   * payload at once. Only flowbus clients get text and priorities.
   */
  publish(topic: string, payload: Uint8Array | string, priority?: Priority): boolean;
  drained(): Promise<void>;
  /**
   * Resolves when the subscription is active. `onMessage` gets no payload, because handing one out costs most
   * clients time.
   */
  count(pattern: string, onMessage: () => void): Promise<void>;
  receive(pattern: string, onMessage: (payload: Uint8Array) => void): Promise<void>;
  /** Starts to echo the requests sent to this client. Null if the bus has no requests. */
  readonly answer: (() => Promise<void>) | null;
  /** Sends a request to the client called `name`, and resolves with its answer. */
  readonly request: ((name: string, payload: Uint8Array) => Promise<unknown>) | null;
  /** Null if the bus cannot store messages. */
  readonly assured: AssuredClient | null;
  /** Only flowbus and nats.js have it. */
  readonly objects?: ObjectClient;
  /** Resolves when the server has everything that was published. */
  flush(): Promise<void>;
  close(): Promise<void>;
}

/** The calls of `BusClient` for objects. The sender makes JSON of each one, and the receiver parses it. */
export interface ObjectClient {
  publish(topic: string, value: object): boolean;
  receive(pattern: string, onValue: (value: unknown) => void): Promise<void>;
  answer(): Promise<void>;
  request(name: string, value: object): Promise<unknown>;
}

export function objectsOf({ objects }: BusClient): ObjectClient {
  if (objects === undefined) throw new Error('the bench sends no objects on this bus');
  return objects;
}

/** Messages that are stored until a consumer has acked them. */
export interface AssuredClient {
  /** Makes the bus store all later messages on `topic`, even without a consumer. */
  keep(topic: string): Promise<void>;
  /** Resolves when the message is stored. The caller may reuse the payload at once. */
  publish(topic: string, payload: Uint8Array): Promise<unknown>;
  /** Consumes `topic`, and acks each message after its handler. Call `keep` first. */
  consume(topic: string, onMessage: (payload: Uint8Array) => void): Promise<void>;
}

/** The timeout of a publish (ms). It is long, so that a slow bus gets bad figures instead of failing. */
export const STORE_TIMEOUT = 60_000;

/** Messages that a consumer may have unacked at a time. */
export const PREFETCH = 10_000;

export interface BusServer {
  readonly url: string;
  readonly version: string;
  /** Present if the server is in a cluster. */
  readonly member?: Member;
  /** The current processes. The first is the parent of all others. */
  pids(): number[];
  stop(): Promise<void>;
}

/** A server as the node of a cluster. */
export interface Member {
  /** The address at which other nodes join. */
  readonly address: string;
  /** Whether there is a link with another node. */
  linked(): Promise<boolean>;
}

export interface StartOptions {
  /** Only for flowbus. Null means one per core. */
  shards: number | null;
  /** Only for flowbus: the shards that always run. Null means the broker's default. */
  minShards: number | null;
}

/** Whether a server flushes its files before each ack, or only now and then. */
export type Fsync = 'always' | 'interval';

export interface ServerOptions extends StartOptions {
  /** Only for NATS: the path of the server program. Null means the one on the PATH. */
  program: string | null;
  /** The data directory, which may hold an earlier server's data. With null the server stores nothing. */
  data: string | null;
  /** Default: `always`, as in flowbus. JetStream ignores it. */
  fsync?: Fsync;
  /** Only for JetStream: it flushes before each ack, which is not its default. */
  syncsAlways?: boolean;
  /** The cluster to join, or null. */
  cluster: Membership | null;
  /** Only for flowbus: it requires the tokens of `tokenOf`, and has these settings. */
  secured?: { rightsFile?: string; connectRate?: number };
  /** Only for flowbus: it speaks TLS, with the certificate and the key in this file. */
  tlsFile?: string;
}

/** What the servers of one cluster share. */
export interface Credentials {
  /** It holds their certificate and their secrets. */
  folder: string;
  /** The authority of that certificate, in PEM. */
  ca: string;
}

/** What a client needs for a server with TLS, and for one that requires a token. */
export interface Access {
  ca?: string | undefined;
  token?: string | undefined;
}

/** Where a server of a cluster listens. */
export interface Place {
  readonly name: string;
  readonly port: number;
  /** The address at which it listens for the other servers, the one that it tells them, and theirs. */
  readonly listen: string;
  readonly announce: string;
  readonly join: readonly string[];
}

/** How a server joins a cluster. Only flowbus and NATS use it. For the first server, `join` is empty. */
export interface Membership extends Pick<Place, 'name' | 'join'> {
  /** The number of servers that the cluster will have. */
  size: number;
  credentials: Credentials;
  /** Only for flowbus: another built checkout, whose broker runs. Null means this one. */
  checkout: string | null;
}

export interface Bus {
  /** Resolves when the server is ready. Rejects with `BusMissing` if it is not installed. */
  start(options: ServerOptions): Promise<BusServer>;
  /** Only flowbus and `nats` use `access`. Only flowbus uses `checkout`, for the SDK of another build. */
  connect(url: string, name: string, access?: Access, checkout?: string | null): Promise<BusClient>;
}

/** The bus is not on this machine; the message says how to get it. */
export class BusMissing extends Error {
  /** Part of every such message. It identifies the error when only its text crosses processes. */
  static readonly MARK = 'is not installed';

  constructor(program: string, advice = 'ops/install-peers gets it') {
    super(`${program} ${BusMissing.MARK}; ${advice}`);
  }
}

const MAX_NOTES = 10;

export class Notes {
  readonly lines: string[] = [];

  add(line: string): void {
    if (this.lines.length < MAX_NOTES) this.lines.push(line);
  }
}

/** A client without its own flow control waits for the server after this many messages. */
export const WINDOW = 4096;

export const BUS_NAMES = [
  'flowbus',
  'nats',
  'nats-go',
  'nats-ws',
  'redis',
  'mosquitto',
  'aedes',
  'socket.io',
] as const;
/**
 * `jetstream` is nats-server storing messages. `bullmq` is redis-server with BullMQ. `flowbus-live` is flowbus
 * carrying streamed text as live messages, not in tasks.
 */
export type BusName = (typeof BUS_NAMES)[number] | 'jetstream' | 'bullmq' | 'restate' | 'flowbus-live';

/** Says when a bus that stores tasks flushes them to the disk. */
export function flushesOf(bus: BusName, fsync: Fsync = 'always'): string {
  if (bus === 'jetstream') return 'not before an ack';
  if (fsync === 'always') return 'before each ack';
  return bus === 'restate' ? 'never' : 'every second';
}

/** The buses that run on nats-server. */
export const NATS_BUSES: readonly BusName[] = ['nats', 'nats-go', 'nats-ws', 'jetstream'];

/** A bus's usual client, `flowbus-json` for the JSON protocol, or `flowbus-token` for the SDK with a token. */
export type ClientName = BusName | 'flowbus-json' | 'flowbus-token';
