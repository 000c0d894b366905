/**
 * The interfaces between a node's broker and the mesh. `shards/` has the gateway, an engine whose subscribers
 * are the other nodes. `discovery/` has the mesh, which finds nodes and carries bytes between them. `ops/`
 * joins the two in one process, the mesh engine. They know each other only through this file.
 *
 *   shards ══ links ══ gateway ── Mesh, MeshGateway ── mesh ══ streams ══ mesh of the other node
 */

/**
 * `joining`: only its address is known. `suspect`: silent for a while, and its messages wait. `dead`: given
 * up. `left`: it said goodbye.
 */
export type NodeState = 'joining' | 'alive' | 'suspect' | 'dead' | 'left';

/**
 * With `replicas: 2`, a link counts as broken after this long without a stream (ms). A node that has died is suspect well
 * before that, so its death is not taken for a broken link.
 */
export function brokenAfter(failoverAfter: number): number {
  return Math.max(5000, failoverAfter + 2500);
}

/**
 * A node's primary sends `text` to this port of a linked node while the mesh engine is held up, for example by a long cycle
 * of shard 0. That node then takes the silence for no failure.
 */
export interface Excuse {
  readonly host: string;
  readonly port: number;
  readonly text: string;
}

/** The settings of a node that decide which rights its clients have. */
export interface NodeRights {
  /** Whether clients need a token. */
  readonly tokens: boolean;
  /** A digest of the rights in its rights file. Null without a file. */
  readonly file: string | null;
  /** A node of 0.5.0 has a setting of this name, and refuses a status without it. Later nodes repeat `tokens`. */
  readonly adminNeedsClaim: boolean;
}

/** What `flowbus cluster check` needs to know about a node. */
export interface NodeSetup {
  /** The settings that should agree between nodes, as text. A secret reads `secret 1`, and a different one `secret 2`. */
  readonly settings: Readonly<Record<string, string>>;
  /** Its settings that work against each other. */
  readonly contradictions: readonly { readonly setting: string; readonly message: string }[];
  /** The validity of the certificate in its chain that ends first (Unix ms). Missing without TLS. */
  readonly certificate?: { readonly start: number; readonly end: number };
}

/** A node's report of itself. */
export interface NodeStatus {
  /** The version of its flowbus package. */
  readonly version: string;
  /** Its setting `replicas`. */
  readonly replicas: number;
  /** It has `replicas: 1` only by default, and changes to 2 together with its cluster. */
  readonly adopts?: boolean;
  readonly retiring: boolean;
  /** Mailboxes that live on the node, and copies that it keeps for other nodes. */
  readonly mailboxes: number;
  readonly copies: number;
  /** Its mailboxes that lack the whole copy which `replicas: 2` asks for. */
  readonly uncopied: number;
  /** Its mailboxes whose copy, or next home, may lack archived tasks. */
  readonly archiveUncopied: number;
  /** Its large mailboxes whose standby is still to be filled. Their failover would take longer. */
  readonly cold: number;
  /** Whether it has a data directory, and so can have mailboxes. */
  readonly journal: boolean;
  readonly rights: NodeRights;
  /** The URL at which agents reach it. Missing without the setting `announce`. */
  readonly announce?: string;
  /** Its setting `zone`, if that is set. */
  readonly zone?: string | undefined;
  /** An id that the nodes on one machine share. It may change when the machine boots. */
  readonly machine?: string | undefined;
  /** Its name and disk. Missing unless it votes on the homes of mailboxes, which needs `replicas: 2`. */
  readonly member?: string;
  /** Missing without a data directory, and until the node has met another one that has one. */
  readonly roll?: VoterRoll;
  /** The nodes that it takes to run the last release. Missing if there are none. */
  readonly oldNodes?: readonly string[];
  /** The members that were declared lost. */
  readonly lost?: readonly string[];
  /** The nodes that are alive, and to which it has no connection. Missing if there are none. */
  readonly unreachable?: readonly string[];
  /** The nodes that had retired, or had no data directory, when they left. Missing if there are none. */
  readonly retired?: readonly string[];
  /** Why it is not ready for agents. Missing if it can serve them. */
  readonly trouble?: string;
  /** Why it cannot store, with the remedy. Missing if it can. */
  readonly sick?: string;
  /** Why it refuses work, besides `sick` and `trouble`. Missing if there is no reason, and on a node of 0.5.0. */
  readonly obstacles?: readonly Obstacle[];
  /** The voters that it does not hear. Missing unless it lacks the majority that it needs. */
  readonly unheard?: readonly string[];
  /** It is sick, and leaves its mailboxes and copies to the other nodes. */
  readonly givesUp?: boolean;
  /** Its disk takes about this long for a flush (ms). Missing below a second. */
  readonly slowFlush?: number;
  /** At least so many bytes of new work fit on its disk. Missing until a shard has measured that. */
  readonly room?: number;
  /** Missing if it has never found damage in its data directory. */
  readonly damage?: NodeDamage | undefined;
  /** Those of the last day. Missing if there are none. */
  readonly archiveLosses?: readonly ArchiveLoss[];
}

/** A limit or a shortage for which a node refuses work. */
export interface Obstacle {
  /** See telemetry/obstacles.ts. A later release may report codes that this one lacks. */
  readonly code: string;
  /** Missing if the obstacle concerns the whole node. */
  readonly mailboxes?: MailboxSample | undefined;
}

/** The nodes that count for a majority. */
export interface VoterRoll {
  /** When the first two of them met (Unix ms). */
  readonly foundedAt: number;
  /** Grows with each change of the names. */
  readonly version: number;
  /** Sorted. */
  readonly names: readonly string[];
}

/** Damage is reported for a week (ms). */
export const DAMAGE_REPORTED_FOR = 7 * 86_400_000;

/** What a node's data directory has lost, up to a week before the latest damage. */
export interface NodeDamage {
  /** When the latest damage was found (Unix ms). */
  readonly at: number;
  /** The bytes of journals that are unreadable or missing. */
  readonly bytes: number;
  /** The directory came from a snapshot, which lacks the writes of this many ms. Otherwise 0. */
  readonly behind: number;
  /** The mailboxes that had no whole copy. They may lack messages, and repeat finished ones. */
  readonly lost: MailboxSample;
}

/** Some mailboxes: their number, and the first of their names. */
export interface MailboxSample {
  readonly count: number;
  readonly names: readonly string[];
}

/** The answer of `/v1/cluster/lost`: what follows from declaring `nodes` lost. */
export interface NodeLoss {
  readonly nodes: readonly string[];
  /** These go on from their one remaining node. They lack what the lost nodes have acked without it. */
  readonly resumed: MailboxSample;
  /** Only the lost nodes had their messages. */
  readonly emptied: MailboxSample;
  /** These still wait for another node. */
  readonly waiting: MailboxSample;
}

/** `/v1/cluster/lost` adds the mailboxes that lack finished tasks of the lost nodes. */
export type DeclaredLoss = NodeLoss & { readonly partial: MailboxSample };

/** The change that a request makes to a retirement. Null only reads the state. */
export type RetirementChange = 'begin' | 'cancel' | null;

/** Finished tasks that a node's archive has had, and that no node has given back. */
export interface ArchiveLoss {
  readonly mailbox: string;
  readonly tasks: number;
  /** When the node gave them up (Unix ms). */
  readonly at: number;
}

/** The answer of `/v1/cluster/retire`. */
export interface Retirement {
  /** The node that answers. */
  readonly node: string;
  /** Mailboxes and copies on the node. */
  readonly left: number;
  readonly retiring: boolean;
  /** Too few other nodes can take mailboxes at the moment. */
  readonly paused: boolean;
}

export interface MailboxMove {
  readonly mailbox: string;
  readonly from: string;
  readonly to: string;
}

/** The mailboxes' part of a rebalance. */
export interface MailboxBalance {
  /** The first moves of the plan. */
  readonly moves: readonly (MailboxMove & { readonly done: boolean })[];
  /** The moves of the whole plan that are not done. */
  readonly left: number;
  /** The mailboxes of each node with a journal. A dry run counts those that it would have at the end. */
  readonly nodes: readonly { readonly node: string; readonly mailboxes: number }[];
}

/** The agents' part of a rebalance. */
export interface AgentBalance {
  /** In a dry run, the agents that would move if all could. */
  readonly moved: number;
  /** The agents that nodes still have beyond their portions. */
  readonly stayed: number;
  /** The nodes that can get no agents, because they announce no address. */
  readonly unannounced: readonly string[];
}

/** The answer of `/v1/cluster/rebalance`. */
export type Rebalance = MailboxBalance & { readonly agents: AgentBalance };

/** A line of `flowbus cluster`. A node without a connection has no status. */
export interface ClusterNode extends Partial<Omit<NodeStatus, 'member' | 'lost' | 'room'>> {
  readonly node: string;
  readonly state: NodeState;
  /** Its protocol number. Missing without a connection. */
  readonly protocol?: number;
  /** When it entered this state (milliseconds since the Unix epoch, by this node's clock). */
  readonly since: number;
  /** Rises with each start. 0 if unknown. */
  readonly incarnation: number;
  /** Where it can be joined. */
  readonly addresses: readonly string[];
  /** The time of a ping over the mesh (ms). Null if not measured, and for this node. */
  readonly roundTrip: number | null;
  /** How far its clock is ahead of this node's (ms). Missing if not measured, and for this node. */
  readonly clockAhead?: number;
  /** Agents in its part of the directory. */
  readonly agents: number;
  /** Traffic on the links with that node since this process started. */
  readonly bytesIn: number;
  readonly bytesOut: number;
  /** The node is linked, answers in time, and exchanges revocations with this one. Absent otherwise. */
  readonly hasRevocations?: true;
  /** The mailboxes that wait until it returns with its disk, or is declared lost. Missing if there are none. */
  readonly waiting?: number;
  /** The mailboxes whose home it still is, although it is away or gives up. Only `/v1/findings` counts them. */
  readonly stranded?: number;
  /** Whether it had retired, or had no data directory, when it left. Absent unless a node has seen it leave. */
  readonly leftEmpty?: boolean;
  readonly setup?: NodeSetup;
}

/** The largest batch that a link carries (bytes). */
export const MAX_NODE_BATCH = 128 * 1024;

/** The most that may be unsent on a link (bytes). */
export const MAX_NODE_UNSENT = 8 << 20;

/** The largest record of the directory, key and value together (bytes). */
export const MAX_NODE_RECORD = 64 * 1024;

/**
 * The link to one other node. It delivers batches in order, each once. It outlives the streams that carry it:
 * unacknowledged batches are sent again on the next stream. It ends when either process ends or the node is
 * given up.
 */
export interface NodeConnection {
  readonly node: string;
  /** Bytes queued and not yet sent. They pile up while there is no stream, so check this before sending. */
  readonly unsent: number;
  /**
   * Queues a copy of the batch `src[start, end)`. Throws RangeError if it exceeds MAX_NODE_BATCH, or if
   * `unsent` would exceed MAX_NODE_UNSENT.
   */
  send(src: Uint8Array, start: number, end: number): void;
}

/** The calls from the mesh to the gateway. They must not throw. */
export interface MeshGateway {
  /** A new link has opened, and is still unused. Any earlier link with this node has ended. */
  onConnection(link: NodeConnection): void;
  /** The link has ended. `unacknowledged`: the batches that may or may not have arrived, oldest first. */
  onConnectionLost(link: NodeConnection, unacknowledged: readonly Uint8Array[]): void;
  /** `unsent` of the link has gone down. */
  onRoom(link: NodeConnection): void;
  /** A batch from the other side. `bytes` are valid during the call only. Throws NODE_TOO_OLD to refuse the node. */
  onBatch(link: NodeConnection, bytes: Uint8Array): void;
  /** A record of another node's part of the directory came, changed, or went (null). `value` stays valid. */
  onRecord(node: string, key: string, value: Uint8Array | null): void;
  onNode(node: string, state: NodeState): void;
}

/** The calls from the gateway to the mesh. */
export interface Mesh {
  /**
   * Sets a record in this node's part of the directory, or removes it (null). Throws RangeError if the key is
   * empty or the record exceeds MAX_NODE_RECORD.
   */
  write(key: string, value: Uint8Array | null): void;
  /**
   * Sends the latest writes to the linked nodes now, so that they arrive before any later batch. A node whose link is
   * congested gets them by gossip, like all other writes.
   */
  sendWrites(): void;
  /** This node first, then the others by name. */
  nodes(): ClusterNode[];
  /** Every node known so far has answered, and its part of the directory has arrived. */
  readonly hasJoined: boolean;
}
