/** The options of the mesh, and the interface of a running mesh. */
import type { Socket } from 'node:net';
import { brokenAfter, type ClusterNode, type Excuse, type Mesh } from '../lib/mesh.js';
import { type ReplicaTiming, TIMING } from './directory/replica.js';
import { LINK_TIMING, type LinkTiming } from './link/links.js';
import { DIALER_TIMING, type DialerTiming } from './network/dialer.js';

/** The methods of a pino logger that the mesh uses. */
export interface MeshLog {
  debug(fields: object, message: string): void;
  info(fields: object, message: string): void;
  warn(fields: object, message: string): void;
  error(fields: object, message: string): void;
}

export interface MeshTiming {
  replica: ReplicaTiming;
  links: LinkTiming;
  dialer: DialerTiming;
  /** How long `close` waits for acknowledgements, and again for peers to read its farewell (ms). */
  drain: number;
}

export const MESH_TIMING: MeshTiming = {
  replica: TIMING,
  links: LINK_TIMING,
  dialer: DIALER_TIMING,
  drain: 2000,
};

/** A node is dead this much later (ms) than a link without a stream counts as broken. */
const DEAD_AFTER_BROKEN = 3000;

/**
 * The timing with `replicas: 2`. Mailboxes leave a node as soon as it is suspect. Its link and its agents are kept for at
 * least as long as by default, because giving them up loses live messages.
 */
export function replicatedTiming(failoverAfter: number): MeshTiming {
  const patience = brokenAfter(failoverAfter);
  return {
    ...MESH_TIMING,
    replica: {
      ...TIMING,
      suspectAfter: failoverAfter,
      deadAfter: patience + DEAD_AFTER_BROKEN - failoverAfter,
    },
    // Heartbeats are 1 s apart, so a stall could look 1 s longer. Pings fill that gap, and every release answers them.
    links: { ...LINK_TIMING, patience, ping: Math.min(LINK_TIMING.ping, failoverAfter / 8) },
  };
}

export interface MeshOptions {
  /** This node's name, which must be unique in the cluster. */
  node: string;
  /**
   * The directory for the key, the incarnation and the last known peers. It is created if it is missing. With
   * null nothing is saved, and each start is a new peer.
   */
  identityDir: string | null;
  /**
   * The IP address to listen on. Without a secret anyone who reaches it can join, so use 127.0.0.1 or a
   * private network.
   */
  host: string;
  /** With 0 the system chooses a port. */
  port: number;
  /**
   * The addresses that other nodes should dial, as `host:port` or multiaddr. Empty: the listening address.
   */
  announce: readonly string[];
  /** Nodes to join. One reachable node is enough. The list may include this node's own address. */
  join: readonly string[];
  /** Finds nodes on the LAN, and announces this one there. */
  mdns: boolean;
  /**
   * Only nodes with one of these secrets can connect. A secret is any text, and should be long and random.
   * During a rotation there are two, the new one first. Empty: no secret is required.
   */
  secrets: readonly string[];
  /** The peer ids that may join. Undefined allows all. */
  allow?: readonly string[];
  /** Decides about each connection, in both directions. Undefined admits all. */
  admits?: ((socket: Socket) => boolean) | undefined;
  /** The last `refusal`, when the mesh restarts in a running node. Undefined when the node itself starts. */
  lastRefusal?: string | null;
  /** Gets the excuses for all linked nodes, whenever they change. */
  onExcuses?(excuses: readonly Excuse[]): void;
  log: MeshLog;
  timing?: MeshTiming;
}

export interface RunningMesh extends Mesh {
  /** The libp2p peer id of this node's key. */
  readonly peerId: string;
  /** The multiaddrs at which others can join: the announced ones, or else the listening ones. */
  readonly addresses: readonly string[];
  /** Why the cluster refuses this node and how to fix it, or null. */
  readonly refusal: string | null;
  /** New connections use these secrets, and open ones stay. Has no effect if the mesh started without one. */
  replaceSecrets(secrets: readonly string[]): void;
  /** Waits a limited time for acknowledgements, then says farewell. The gateway sees each link end. */
  close(): Promise<void>;
  /** Lists this node, then the others by name, then the join addresses that have not answered yet. */
  nodes(): ClusterNode[];
}
