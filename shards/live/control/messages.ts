/**
 * The control messages that the engines of a node exchange on their links. They are JSON, because none is
 * sent per published message. Nearly all travel in order on the urgent path, and they are all that an engine
 * knows about a peer.
 */

import type { ArchiveLoss, ClusterNode, NodeLoss, NodeStatus } from '../../../lib/mesh.js';
import type { BreakerChange, WhenSlow } from '../../../lib/wire/control.js';
import type { Recall } from '../../../lib/wire/delivery.js';
import type { AgentRecord } from '../directory.js';
import type { ConsumeSpec } from './consume-spec.js';
import type { DamageEntry } from './damage.js';
import type { DiskState } from './disk-state.js';
import type { Leaving } from './leaving.js';
import type { MailboxNotice } from './mailbox-notice.js';
import type { Placement, Reach } from './placement.js';
import type { QueryEnvelope } from './query.js';
import { decodeWithPayload, encodeWithPayload } from './query-payload.js';

export type MailboxCounts = Required<
  Pick<NodeStatus, 'mailboxes' | 'copies' | 'uncopied' | 'archiveUncopied' | 'cold'>
>;

/** A session that moves to shard `to`. */
export interface Move {
  readonly agentId: string;
  readonly sender: number;
  readonly to: number;
}

/** The topics of consecutive ids that one process gave out. `first` counts its earlier ids. See routing/former-ids.ts. */
export interface IdList {
  readonly origin: number;
  readonly first: number;
  readonly topics: readonly string[];
}

/** All that a shard needs to queue messages for a session whose connection is still elsewhere. */
export interface Offer {
  readonly record: AgentRecord;
  readonly lane: number;
  readonly heartbeatInterval: number;
  readonly wantsOffsets: boolean;
  readonly patterns: Readonly<Record<WhenSlow, string[]>>;
  readonly consumes: readonly (readonly [tag: number, { name: string; spec: ConsumeSpec; handle: number }])[];
}

export type ControlMessage =
  /** These patterns gained their first subscriber, or lost their last one, on the sending engine. */
  | { t: 'interest'; add: string[]; remove: string[] }
  /** An agent connected, changed state or left. A shard reports its own agents, the gateway remote ones. */
  | { t: 'agent'; record: AgentRecord }
  /** Another node has been silent for a while, or was given up. */
  | { t: 'node'; node: string; state: 'suspect' | 'gone' }
  /** An agent of another node has published, but its record has not arrived yet. */
  | { t: 'newcomer'; agentId: string; node: string }
  /** The sender gained or lost mailboxes. `renew` starts a complete list, and `last` ends it. */
  | { t: 'mailboxes'; add: MailboxNotice[]; remove: number[]; renew: boolean; last: boolean }
  /**
   * A session of the sender wants to consume from a mailbox, and `consuming` is the answer. `tag` is the
   * consumer tag, or 0 to use the handle. With `ref` 0 the sender expects no answer.
   */
  | { t: 'consume'; ref: number; session: number; tag: number; spec: ConsumeSpec }
  | { t: 'consuming'; ref: number; handle: number; tag: number; code: string | null; message: string }
  /** Another answer to `consume`: the shard `slot` has the mailbox, or is the one to create it. */
  | { t: 'consume-there'; ref: number; tag: number; slot: number }
  | ({ t: 'leave'; session: number; handle: number } & Leaving)
  /** The circuit breaker between a mailbox of the sender and a session of the receiver has changed. */
  | { t: 'breaker'; session: number; change: BreakerChange }
  /** A mailbox of the sender has a recall for a session of the receiver. */
  | { t: 'recall'; session: number; recall: Recall }
  /** The pressure on a mailbox of the sender has changed. */
  | { t: 'pressure'; notice: PressureNotice }
  /** A query to a shard or a node, or the answer to one. */
  | { t: 'query'; envelope: QueryEnvelope }
  /** The shard shuts down and has no dead letters, so queries need not report it as missing. */
  | { t: 'no-letters' }
  /** A shard asks the gateway for the list of nodes. The answer comes in one or more `nodes` messages. */
  | { t: 'cluster'; ref: number }
  | { t: 'nodes'; ref: number; nodes: readonly ClusterNode[]; last: boolean }
  /** The gateway has reported all remote mailboxes that it expects to learn of at startup. */
  | { t: 'joined' }
  /** Ends the answer to a reset, which lists all subscriptions, mailboxes and agents. */
  | { t: 'synced' }
  /** The receiver answers `applied` once it has applied all earlier messages. */
  | { t: 'barrier'; n: number }
  | { t: 'applied'; n: number }
  /**
   * Each start and each cancellation of a retirement raises the round by one. Every engine keeps the highest
   * round and passes it to new engines.
   */
  | { t: 'retire'; round: number }
  /** From the gateway: the number of other nodes that can take mailboxes. */
  | { t: 'hosts'; count: number }
  /** From the gateway: whether this node hears a majority, and has had time to hear the others too. Also a node of the last release. */
  | { t: 'majority'; isHeard: boolean; oldNode: string | null }
  /** From the gateway: the nodes that may be the home of a quota. There are none without a majority. */
  | { t: 'quota-homes'; nodes: readonly string[] }
  /** Through the gateway to all shards of `node`: agents wait for these mailboxes, whose homes are lost. */
  | { t: 'hurry'; node: string; mailboxes: readonly string[] }
  /** From the gateway, with `replicas: 2`. */
  | { t: 'reach'; reach: Reach }
  /** To the gateway: a home has filled its copy, and asks for a vote on the successor of its `placement`. */
  | { t: 'propose'; placement: Placement; wish: Placement }
  /** From the gateway: this placement has won. */
  | { t: 'placed'; placement: Placement }
  /** To the gateway: does the placement still hold? There is no answer if it does not, or if `ref` is 0. */
  | { t: 'confirm'; ref: number; placement: Placement }
  | { t: 'confirmed'; ref: number }
  /** To the gateway: a home asks whether it may take its first placement. The answer is `confirmed`, or none. */
  | { t: 'first-placement'; ref: number; handle: number; placement: Placement }
  /** An operator declares nodes lost. The gateway answers with what follows, or with the reason for a refusal. */
  | {
      t: 'declare-lost';
      ref: number;
      nodes: readonly string[];
      isDryRun: boolean;
      awaited?: readonly string[];
    }
  | { t: 'declared-lost'; ref: number; answer: NodeLoss | string }
  /** From the gateway: the other nodes that have introduced themselves, and the highest `replicas` of all. */
  | { t: 'connected-nodes'; nodes: string[]; replicas: number }
  /** From the gateway: the URLs at which agents reach the live nodes. */
  | { t: 'addresses'; urls: readonly string[] }
  /** From the gateway: the names and URLs of the nodes to which agents may be invited. */
  | { t: 'neighbours'; nodes: readonly (readonly [string, string])[] }
  /** From the gateway: why the cluster refuses this node, or what its start still waits for. Otherwise null. */
  | { t: 'not-ready'; reason: string | null }
  /** From the gateway: live messages from another node may have been lost. */
  | { t: 'mesh-gap' }
  /** To the gateway, every second. For the answer, see `Health.canGiveUp`. */
  | { t: 'pulse'; disk: DiskState; archiveLosses: readonly ArchiveLoss[] }
  | { t: 'pulse-heard'; canGiveUp: boolean }
  /** To all engines: the node's list of damage has this entry. */
  | { t: 'damage'; entry: DamageEntry }
  /** To the gateway: the mailbox counts of the sending shard have changed. */
  | { t: 'counts'; counts: MailboxCounts }
  /** The gateway answers `cluster-applied` once every node has applied all earlier messages. */
  | { t: 'cluster-barrier'; n: number }
  | { t: 'cluster-applied'; n: number }
  /**
   * A subscriber is behind, so the receiver must hold back this sender on `topic`. An empty topic stands for
   * all topics. `release` ends the hold.
   */
  | { t: 'hold'; sender: number; topic: string }
  | { t: 'release'; sender: number; topic: string }
  /** The topic ids of the sending shard. The agents that it hands over may publish with them. */
  | { t: 'topic-ids'; ids: IdList }
  /**
   * The old shard wants to hand a session over in cut `id`, in which the engines `peers` take part. The
   * answer is `offered`. With `withdraw`, the old shard keeps the session after all, or has ended it.
   */
  | { t: 'offer'; ref: number; id: string; peers: number[]; offer: Offer; origins: number[] }
  /** `known` counts the ids that the new shard has of each origin. It is null if the offer is refused. */
  | { t: 'offered'; ref: number; known: number[] | null }
  | { t: 'withdraw'; sender: number }
  /** The engine has made cut `id` at this place of the path. Only the old shard's marks have `moves`. */
  | { t: 'mark'; id: string; moves?: readonly Move[] }
  /** From the gateway: other nodes have dropped the consumers that began on shard `slot`, wherever they are. */
  | { t: 'consumers-dropped'; slot: number }
  /** The sender is draining and forwards nothing more. This is the last record on each of its two paths. */
  | { t: 'finished' }
  /** Counts, by topic, the messages that did not fit into the link. */
  | { t: 'lost'; topics: [topic: string, frames: number][] }
  /** On these topics, an older last value from another node arrived after a newer one. */
  | { t: 'again'; topics: string[] };

/**
 * The first record that a restarted engine sends on each path. The peer forgets what the dead process sent on
 * that path, and answers with its own reset. The new process then knows where the records for the dead one
 * end.
 */
export interface Reset {
  incarnation: number;
  answer: boolean;
}

/** A node retires in odd rounds. See the control message `retire`. */
export function isRetiringIn(round: number): boolean {
  return round % 2 === 1;
}

/** The bytes of a query or an answer are valid only until the next call. */
export function encodeControlMessage(message: ControlMessage | Reset): Uint8Array {
  return 'envelope' in message ? encodeWithPayload(message) : Buffer.from(JSON.stringify(message));
}

/** Trusts its input, because all engines of a node run the same build. */
export function decodeControlMessage<T extends ControlMessage | Reset>(
  bytes: Uint8Array,
  start: number,
  end: number,
): T {
  return decodeWithPayload(bytes, start, end) as T;
}

/** This many patterns or topics of 255 bytes each fit into one record, quotes included. */
export const TEXTS_PER_MESSAGE = 400;

/** This many notices, of at most 1.5 KiB each, fit into one record. */
const NOTICES_PER_MESSAGE = 64;

/** Splits new and removed mailboxes into messages that each fit into a record. */
export function* mailboxMessages(
  add: readonly MailboxNotice[],
  remove: readonly number[],
): Generator<ControlMessage> {
  for (let from = 0; from < Math.max(1, add.length, remove.length); from += NOTICES_PER_MESSAGE) {
    const to = from + NOTICES_PER_MESSAGE;
    yield {
      t: 'mailboxes',
      add: add.slice(from, to),
      remove: remove.slice(from, to),
      renew: false,
      last: false,
    };
  }
}

/** Reports that a mailbox is under pressure. */
export interface PressureNotice {
  handle: number;
  /** False when the pressure has ended. */
  active: boolean;
  /** Live publishers get no credit. */
  holds: boolean;
}
