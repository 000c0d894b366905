/**
 * Defines every setting of the broker. The flags, the environment variables, the YAML keys, `--help`, the
 * type `BrokerConfig` and the table in docs/settings.md are all derived from `SETTINGS`.
 */

import { randomInt } from 'node:crypto';
import { DEFAULT_LANE_WEIGHTS } from '../mailbox.js';
import { LARGEST_MESSAGE } from '../wire/stand-in.js';
import { memoryLimit, usableCores } from './cgroup.js';
import type { Kind } from './kinds.js';
import * as kind from './kinds.js';
import { type MemorySettings, memoryPlanFor } from './memory-plan.js';
import { MIN_SECRET_BYTES } from './secrets.js';

const KiB = 1024;
const MiB = 1024 * KiB;

/** The defaults on a large machine. The loader shrinks them for a node with less memory. */
const LARGE: MemorySettings = memoryPlanFor(Number.POSITIVE_INFINITY).settings;
/** Room for 100,000 last values with payloads of about 150 bytes. */
export const DEFAULT_RETAINED_SIZE: number = LARGE.retainedSize;
const SECOND = 1000;
const MINUTE = 60 * SECOND;
const DAY = 24 * 60 * MINUTE;

/** A sender number has 6 bits for the engine; the mesh engine and a few spare ones need slots too. */
export const MAX_SHARDS = 60;
/** 36^6 is 2.2 billion, so two nodes of one cluster are unlikely to draw the same random name. */
const NODE_NAME_SPACE = 36 ** 6;

interface Setting<V, T extends V | undefined> {
  readonly kind: Kind<V>;
  readonly fallback: () => T;
  /** Describes the default where its value alone would mislead. */
  readonly fallbackText?: string;
  readonly description: string;
  /** The value is never printed. */
  readonly secret: boolean;
}

function setting<V>(kind: Kind<V>, fallback: V, description: string): Setting<V, V> {
  return { kind, fallback: () => fallback, description, secret: false };
}

function computed<V>(
  kind: Kind<V>,
  fallback: () => V,
  fallbackText: string,
  description: string,
): Setting<V, V> {
  return { kind, fallback, fallbackText, description, secret: false };
}

function byMemory(
  kind: Kind<number>,
  name: keyof MemorySettings,
  description: string,
): Setting<number, number> {
  return computed(
    kind,
    () => LARGE[name],
    `${kind.format(LARGE[name])}, or less with little memory`,
    description,
  );
}

function optional<V>(kind: Kind<V>, description: string, secret = false): Setting<V, V | undefined> {
  return { kind, fallback: () => undefined, fallbackText: 'none', description, secret };
}

const shardsPerMachine = (): number => Math.max(1, Math.min(MAX_SHARDS, usableCores()));
const randomNode = (): string => `node-${randomInt(NODE_NAME_SPACE).toString(36).padStart(6, '0')}`;

/*
 * The ranges guarantee two things without further checks. A frame of maxPayload always fits in window, and
 * backlog always holds at least two such frames.
 */
const SETTINGS = {
  host: setting(
    kind.host(),
    '127.0.0.1',
    'address to listen on; other machines can connect only with authentication',
  ),
  port: setting(kind.integer(0, 65_535), 8081, 'TCP port for WebSocket and HTTP; 0 picks a free one'),
  announce: optional(
    kind.announcement(),
    'URL at which agents reach this node of a cluster, such as wss://bus-1.example.com; auto takes host and port',
  ),
  shards: computed(
    kind.integer(1, MAX_SHARDS),
    shardsPerMachine,
    "one per core, within a container's quota, and at most one per 256MiB of memory",
    'maximum number of shards, each a process; they start when the load or a mailbox needs them',
  ),
  minShards: setting(
    kind.integer(1, MAX_SHARDS),
    1,
    'number of shards that serve agents even on an idle node; a value above shards counts as shards',
  ),
  memory: computed(
    kind.size(128 * MiB, 65_536 * 1024 * MiB),
    () => memoryLimit().bytes,
    'that of the container, or else of the machine',
    'memory that all processes of the node may use; defaults shrink to fit, and near the limit the node refuses assured messages and holds publishers',
  ),
  node: computed(
    kind.nodeName(),
    randomNode,
    'random, node-xxxxxx; with dataDir the same at each start',
    'name of this node, unique in its cluster',
  ),
  zone: optional(
    kind.zoneName(),
    'name shared by nodes that can fail together, such as eu-1a; with replicas 2, the home, copy and witness of a mailbox prefer different zones',
  ),
  dataDir: optional(
    kind.path(),
    'directory for mailboxes, dead letters and the identity of this node, which survive a restart; created if missing',
  ),
  fsync: setting(
    kind.choice(['always', 'interval', 'never']),
    'always',
    'when journals are flushed: before each ack, every second, or when the system decides; with "interval" and "never", a power cut loses confirmed work',
  ),
  journalSize: computed(
    kind.size(16 * MiB, 64 * 1024 * MiB),
    () => LARGE.journalSize,
    'a quarter of the disk, up to 64GiB; outside Linux and on tmpfs 512MiB, or less with little memory',
    'total size of the messages in all mailboxes of the node; begun tasks may exceed it; the disk may need twice this, plus 64 MiB per shard',
  ),
  replicas: computed(
    kind.integer(1, 2),
    () => 1,
    '2 once three nodes have data directories, or if the cluster has 2; otherwise 1',
    'number of nodes that store an assured message before its ack; 2 needs a cluster',
  ),
  failoverAfter: setting(
    kind.duration(2 * SECOND, MINUTE),
    2500,
    'with replicas 2, how long a node may be silent before its mailboxes and copies move to other nodes',
  ),
  mailboxMessages: byMemory(
    kind.integer(1, 100_000_000),
    'mailboxMessages',
    'maximum number of messages in one mailbox',
  ),
  mailboxSize: computed(
    kind.size(64 * KiB, 64 * 1024 * MiB),
    () => 256 * MiB,
    'half of journalSize, and at least 256MiB; outside Linux and on tmpfs 256MiB',
    'maximum size of one mailbox; capped at three quarters of journalSize, and lower when other mailboxes need the space',
  ),
  mailboxAge: setting(
    kind.duration(SECOND, 365 * DAY),
    7 * DAY,
    'how long a mailbox keeps a message, and how long the empty mailbox of an agent or a capability is kept without consumers',
  ),
  taskAge: setting(
    kind.duration(SECOND, 365 * DAY),
    DAY,
    'how far back lists reach by default, and how long a finished task with a chosen id or an unread result is kept at least',
  ),
  archiveAge: computed(
    kind.duration(SECOND, 3650 * DAY),
    () => 30 * DAY,
    '30d, or taskAge if that is longer',
    'how long finished tasks are kept on disk; a full archive removes them sooner, but keeps unread results and chosen ids for taskAge',
  ),
  archiveSize: computed(
    { ...kind.size(0, 16_384 * 1024 * MiB), allowed: '0, or a size from 128KiB to 16384GiB, such as 20GiB' },
    () => 10 * 1024 * MiB,
    'a quarter of the disk, and at least 10GiB; outside Linux and on tmpfs 10GiB',
    'disk space for the finished tasks of the node, which also stop growing at half of the free disk; with 0 they stay in memory, for taskAge at most',
  ),
  taskDepth: setting(kind.integer(0, 64), 8, 'how many levels of subtasks a task may have below it'),
  lease: setting(
    kind.duration(100, 60 * MINUTE),
    5 * MINUTE,
    'how long a consumer may take for a message before another consumer gets it',
  ),
  retryBase: {
    ...optional(
      kind.duration(1, 60 * MINUTE),
      'delay before a failed message is retried; doubles with each failure, and half of it is random',
    ),
    fallbackText: '100ms, or 1s for a task with retry',
  },
  retryCap: setting(kind.duration(1, 24 * 60 * MINUTE), 30 * SECOND, 'longest delay before a retry'),
  breakerFailures: setting(
    kind.integer(0, 1000),
    5,
    "a consumer's circuit breaker opens at this many failures among twice as many outcomes; 0 disables breakers",
  ),
  breakerWindow: setting(
    kind.duration(SECOND, DAY),
    5 * MINUTE,
    'how long a failure counts towards opening a circuit breaker',
  ),
  breakerCoolDown: setting(
    kind.duration(100, 60 * MINUTE),
    5 * SECOND,
    'how long an open breaker withholds messages before it tries one; doubles while the tries fail beside a healthy consumer, up to 4 times this value',
  ),
  laneWeights: setting<readonly number[]>(
    kind.weights(1000),
    DEFAULT_LANE_WEIGHTS.weights,
    'messages that each priority lane of a mailbox may deliver per round',
  ),
  laneBoost: setting(
    kind.integer(1, 100),
    DEFAULT_LANE_WEIGHTS.boost,
    'multiplies the weights of the low and background lanes from when a mailbox is over 80 % full until it is back at 60 %',
  ),
  maxAttempts: setting(
    kind.integer(1, 65_535),
    5,
    'delivery attempts before a message becomes a dead letter',
  ),
  poisonAfter: setting(
    kind.integer(0, 10),
    3,
    'a message becomes a dead letter at once when this many different consumers nack it, or crash while holding only this message; consumers that also fail on other messages, or whose nack says when to retry, do not count; 0 disables this',
  ),
  deadLetterSize: byMemory(
    kind.size(16 * MiB, 64 * 1024 * MiB),
    'deadLetterSize',
    'size of the dead letters of live messages, divided among the shards; the oldest are dropped',
  ),
  deadLetterAge: setting(kind.duration(SECOND, 365 * DAY), 30 * DAY, 'how long dead letters are kept'),
  history: setting<readonly string[]>(
    kind.patterns(),
    [],
    'topics whose messages are kept in memory for subscribers that ask for a replay; ** keeps all',
  ),
  historySize: byMemory(
    kind.size(MiB, 512 * MiB),
    'historySize',
    'shared memory for the history, in one pool for all shards; the oldest messages are dropped first, and all are lost when the node stops',
  ),
  retainedSize: byMemory(
    kind.size(256 * KiB, 256 * MiB),
    'retainedSize',
    'shared memory for last values (published with retain), in one pool for all shards; seven tenths of it hold values; they are lost when the node stops, unless another node has them',
  ),
  pinShards: setting(kind.boolean(), false, 'pin each shard to its own core, if the system supports it'),
  join: setting<readonly string[]>(
    kind.addresses(),
    [],
    'addresses of other nodes of the cluster; one running node is enough, and the rest are retried forever',
  ),
  mdns: setting(
    kind.boolean(),
    false,
    'find the other nodes of the cluster on the local network by multicast DNS',
  ),
  meshPort: {
    ...optional(
      kind.integer(0, 65_535),
      'TCP port for other nodes; 0 picks a free one; setting it makes this node part of a cluster, as join and mdns do',
    ),
    fallbackText: '1000 above port',
  },
  meshHost: setting(
    kind.host(),
    '127.0.0.1',
    'address to listen on for other nodes; other machines can join only with meshSecret',
  ),
  meshAnnounce: setting<readonly string[]>(
    kind.addresses(),
    [],
    'addresses at which other nodes reach this one, if they differ from where it listens',
  ),
  meshSecret: optional(
    kind.secret(MIN_SECRET_BYTES),
    'secret that all nodes of the cluster share; other users can see flags, so prefer meshSecretFile',
    true,
  ),
  meshSecretFile: optional(
    kind.path(),
    'file that holds meshSecret; a final line break is ignored, and the file is reread when it changes',
  ),
  oldMeshSecret: optional(
    kind.secret(MIN_SECRET_BYTES),
    'previous meshSecret, still accepted while nodes switch to the new one',
    true,
  ),
  oldMeshSecretFile: optional(
    kind.path(),
    'file that holds oldMeshSecret; it is read like meshSecretFile, but may be missing',
  ),
  meshAllow: setting<readonly string[]>(
    kind.peerIds(),
    [],
    'peer ids of the only nodes that may join; by default any node with the secret may',
  ),
  clusterId: optional(
    kind.uuid(),
    'id that flowbus restore printed; only a new node that joins a restored cluster needs it',
  ),
  maxPayload: setting(
    kind.size(16 * KiB, 64 * KiB),
    64 * KiB,
    'largest frame or batch that an agent may send or receive',
  ),
  maxMessage: setting(
    kind.size(64 * KiB, LARGEST_MESSAGE),
    16 * MiB,
    'largest payload of a message, a job, a task or a result; one that does not fit into a frame travels in parts',
  ),
  payloadPool: byMemory(
    kind.size(64 * KiB, 64 * 1024 * MiB),
    'payloadPool',
    'memory of the node for large payloads on their way to readers and mailboxes; one client may fill a quarter, or maxMessage if that is more',
  ),
  window: setting(
    kind.size(64 * KiB, 64 * MiB),
    MiB,
    'bytes that a connection may publish before it must wait for more credit',
  ),
  backlog: byMemory(
    kind.size(128 * KiB, 1024 * MiB),
    'backlog',
    'bytes of live messages that may wait for a slow connection before some are dropped',
  ),
  stallLimit: setting(
    kind.duration(0, 10 * MINUTE),
    5 * SECOND,
    'how long a subscriber may make no progress before it counts as stuck and stops holding back publishers',
  ),
  stuckAfter: setting(
    kind.duration(SECOND, 60 * MINUTE),
    30 * SECOND,
    'how long an agent that reports no warnAfter may show no progress before the activity and the log call it stuck',
  ),
  recovery: setting(
    kind.choice(['propose', 'auto', 'off']),
    'propose',
    'what the bus does about a stuck agent or an overloaded node: propose a plan, carry it out, or stay silent',
  ),
  heartbeatInterval: setting(
    kind.duration(100, 60 * MINUTE),
    15 * SECOND,
    'heartbeat interval for agents that do not choose one',
  ),
  resumeWindow: setting(
    kind.duration(0, 10 * MINUTE),
    5 * SECOND,
    'how long a session and its messages in flight are kept after the connection is lost; 0 ends the session at once',
  ),
  helloTimeout: setting(
    kind.duration(10, 10 * MINUTE),
    5 * SECOND,
    'how long a client has to send its hello after the WebSocket upgrade',
  ),
  upgradeTimeout: setting(
    kind.duration(10, 10 * MINUTE),
    2 * SECOND,
    'how long a client has to complete its upgrade request; a TLS handshake has the same time before it',
  ),
  maxConnections: setting(
    kind.integer(1, 1_000_000),
    100_000,
    'maximum connections of the node; health checks, metrics and lists are still answered at the limit',
  ),
  connectRate: optional(
    kind.integer(1, 1_000_000),
    'new connections a second from one IP address; agents behind a proxy share its address',
  ),
  maxSubscriptions: setting(kind.integer(1, 1_000_000), 10_000, 'maximum subscriptions of one agent'),
  maxTopics: setting(
    kind.integer(1024, 1 << 20),
    1 << 17,
    'maximum topics that get a numeric id on one shard; further topics are sent by name',
  ),
  stopDelay: setting(
    kind.duration(0, 10 * MINUTE),
    5 * SECOND,
    'how long the node keeps serving after SIGTERM while /readyz answers 503, so that load balancers can react; skipped if /readyz was never requested',
  ),
  drainTimeout: setting(
    kind.duration(0, 60 * MINUTE),
    10 * SECOND,
    'how long the node may take at shutdown to say goodbye to its agents, complete its copies and flush',
  ),
  verifyChecksums: setting(kind.boolean(), false, 'verify the checksum of every incoming frame'),
  authSecret: optional(
    kind.secret(MIN_SECRET_BYTES),
    'secret that signs the tokens of agents; other users can see flags, so prefer authSecretFile',
    true,
  ),
  authSecretFile: optional(
    kind.path(),
    'file that holds authSecret; a final line break is ignored, and the file is reread when it changes',
  ),
  oldAuthSecret: optional(
    kind.secret(MIN_SECRET_BYTES),
    'previous authSecret, whose tokens are still accepted while agents get new ones',
    true,
  ),
  oldAuthSecretFile: optional(
    kind.path(),
    'file that holds oldAuthSecret; it is read like authSecretFile, but may be missing',
  ),
  issuer: optional(
    kind.issuers(),
    'OpenID providers whose tokens are accepted; needs tokenAudience; the settings that start with jwks apply to the first, and a subject of any other is written issuer#sub',
  ),
  jwksFile: optional(
    kind.path(),
    'file with the public keys that verify tokens, as a JWKS or in PEM; it is reread when it changes',
  ),
  jwksUrl: optional(
    kind.secureUrl(),
    'URL of a JWKS, in place of jwksFile; it is fetched every minute, and when a token names an unknown key',
    true,
  ),
  jwksCaFile: optional(
    kind.path(),
    'PEM file with the only authorities that may vouch for jwksUrl or the first issuer; it is read for each fetch',
  ),
  jwksTokenFile: optional(
    kind.path(),
    'file with a bearer token that is sent only to the host of jwksUrl, or else of issuer; it is read for each fetch',
  ),
  tokenAudience: optional(
    kind.claimValue(),
    'the name of this broker in the aud of a token; with it, a token that a public key verifies needs an aud or client_id',
  ),
  otherAudiences: setting(kind.claimValues(), [], 'audiences that are accepted beside tokenAudience'),
  tokenIssuer: optional(kind.claimValue(), 'the iss that a token needs if a public key verifies it'),
  agentNameClaim: optional(
    kind.claimValues(),
    'the claims that name an agent, such as email,kubernetes.io.pod.name; the first in the token counts, and a token with none is named by its sub',
  ),
  manyAgents: setting(
    kind.boolean(),
    false,
    'let one sub run many agents; each is named by the agentId that it asks for, and a digest of the sub',
  ),
  rightsFile: optional(
    kind.path(),
    'YAML or JSON file with the rights of agents; it is reread when it changes, and a mistake keeps the old rights',
  ),
  rightsClaim: optional(
    kind.claimValue(),
    'the claim that holds the rights of a token, as an object or as JSON text, such as custom:flowbus; the claim flowbus counts too',
  ),
  expiryGrace: setting(
    kind.duration(0, 10 * MINUTE),
    10 * SECOND,
    'how long a connection outlives its expired token; with issuer the default is 1m',
  ),
  tlsCertFile: optional(
    kind.path(),
    'PEM file with the certificate for port, followed by its chain; it is reread when it changes; port then speaks only TLS',
  ),
  tlsKeyFile: optional(
    kind.path(),
    'PEM file with the private key of tlsCertFile, without a passphrase; the file is reread when it changes',
  ),
  allowUnauthenticated: setting(
    kind.boolean(),
    false,
    'accept clients without a token from other users of this machine, and from other machines that reach host',
  ),
  allowedOrigins: setting<readonly string[]>(
    kind.origins(),
    [],
    'web pages, apps and extensions that may connect, besides local ones; without tokens, also the host names that requests may use',
  ),
  logLevel: setting(
    kind.choice(
      ['trace', 'debug', 'info', 'warn', 'error', 'fatal', 'silent'],
      new Map([['warning', 'warn']]),
    ),
    'info',
    'lowest level that is logged',
  ),
  logFormat: setting(
    kind.choice(['auto', 'json', 'pretty']),
    'auto',
    'format of the log; auto is pretty on a terminal and JSON elsewhere',
  ),
};

type Settings = typeof SETTINGS;
export type ConfigName = keyof Settings;

/**
 * The broker's configuration: complete, validated, frozen, and plain JSON. Sizes are in bytes and durations
 * in milliseconds. The loader reads `authSecretFile` into `authSecret` and leaves the path undefined. It
 * treats the other secrets the same way.
 */
export type BrokerConfig = { readonly [K in ConfigName]: ReturnType<Settings[K]['fallback']> };

/** One setting, as the flags, the manual and the loader use it. */
export interface ConfigKey {
  readonly name: ConfigName;
  /** `--max-payload` */
  readonly flag: string;
  /** `FLOWBUS_MAX_PAYLOAD` */
  readonly env: string;
  readonly kind: Kind<unknown>;
  readonly fallback: () => unknown;
  /** The default as the help and the manual print it. */
  readonly fallbackText: string;
  readonly description: string;
  readonly secret: boolean;
}

function words(name: string): string[] {
  return name.split(/(?=[A-Z])/).map((word) => word.toLowerCase());
}

function configKey(name: ConfigName): ConfigKey {
  // The cast is safe: SETTINGS pairs each kind with values of its own type.
  const entry = SETTINGS[name] as Setting<unknown, unknown>;
  return {
    name,
    flag: `--${words(name).join('-')}`,
    env: `FLOWBUS_${words(name).join('_').toUpperCase()}`,
    kind: entry.kind,
    fallback: entry.fallback,
    fallbackText: entry.fallbackText ?? entry.kind.format(entry.fallback()),
    description: entry.description,
    secret: entry.secret,
  };
}

/** All settings, in the order in which the help and the manual list them. */
export const CONFIG_KEYS: readonly ConfigKey[] = (Object.keys(SETTINGS) as ConfigName[]).map(configKey);
