/** This node in the mesh. It wires connections, links, gossip, the directory and the dialer together. */
import { FlowbusError } from '../lib/errors.js';
import { type ClusterNode, type Excuse, MAX_NODE_RECORD, type MeshGateway } from '../lib/mesh.js';
import { sleep } from '../lib/repeating.js';
import { tooOld } from '../lib/wire/protocol.js';
import { Admission } from './admission.js';
import { decodeMessage, encodeMessage } from './directory/codec.js';
import {
  CONTACT_KEY,
  type Contact,
  decodeContact,
  encodeContact,
  MAX_ADDRESSES,
} from './directory/contact.js';
import type { DirectMessage, GossipMessage, NodeState } from './directory/message.js';
import { DirectoryReplica } from './directory/replica.js';
import { MeshLinks } from './link/links.js';
import { hostAndPort, parseAddress } from './network/address.js';
import { PeerConnections } from './network/connections.js';
import { CURE_FOR_TWINS, dial, isUnreachable } from './network/dial.js';
import { Dialer, type DialRefusal, type Source } from './network/dialer.js';
import { excuseOf } from './network/excuses.js';
import { Gossip } from './network/gossip.js';
import type { Host } from './network/host.js';
import type { Identity } from './network/identity.js';
import type { MeshLog, MeshTiming, RunningMesh } from './options.js';

/**
 * Tick intervals (ms). Each tick wakes the process, so the fast one runs only while the directory is busy.
 */
const FAST_TICK = 50;
const TICK = 250;
const REPAIR_TICK = 1000;
/** Time that gossip gets to start on a new connection (ms). It takes longer on a busy machine. */
const GOSSIP_BEGINS = 3000;
/**
 * Acknowledgements are delayed this long (ms), so that one covers many batches. Each stops both mesh engines for
 * up to half a millisecond, and no message waits for one.
 */
const ACK_DELAY = 200;
/** How often a closing node checks whether its peers are done (ms). */
const CLOSING_POLL = 20;
/** Nodes on the LAN answer mDNS within this time (ms). */
const SEARCH = 1000;
/** A node that has met all peers of its last run waits only this long (ms) for other addresses. */
const STRANGERS = 2000;
/** Peers that are saved for the next start. */
const REMEMBERED = 256;
/** Refusals that are remembered as logged. Beyond this number they may be logged again. */
const MAX_LOGGED = 256;

export class MeshNode implements RunningMesh {
  readonly peerId: string;
  readonly addresses: readonly string[];
  onExcuses: (excuses: readonly Excuse[]) => void = () => {};
  readonly #name: string;
  readonly #host: Host;
  readonly #identity: Identity;
  readonly #gateway: MeshGateway;
  readonly #timing: MeshTiming;
  readonly #log: MeshLog;
  readonly #links: MeshLinks;
  readonly #connections: PeerConnections;
  readonly #gossip: Gossip;
  readonly #replica: DirectoryReplica;
  readonly #dialer: Dialer;
  readonly #admission: Admission;
  readonly #startedAt: number;
  /** For each member of the directory: when it entered its state (Unix ms), and its contact. */
  readonly #since = new Map<string, number>();
  readonly #contacts = new Map<string, Contact>();
  readonly #logged = new Set<string>();
  #searchEnds = 0;
  /** The peers of the last run, and when the wait for any others ends. */
  #remembered: readonly Contact[] = [];
  readonly #strangersDueAt = clock() + STRANGERS;
  #contactsChanged = false;
  #excusesChanged = false;
  #isClosing = false;
  #repairedAt: number;
  #timers: NodeJS.Timeout[] = [];
  #ackTimer: NodeJS.Timeout | null = null;
  #hurryTimer: NodeJS.Timeout | null = null;

  constructor(
    name: string,
    host: Host,
    identity: Identity,
    gateway: MeshGateway,
    timing: MeshTiming,
    log: MeshLog,
    random: (limit: number) => number,
  ) {
    this.#name = name;
    this.#host = host;
    this.#identity = identity;
    this.#gateway = gateway;
    this.#timing = timing;
    this.#log = log;
    this.peerId = host.peerId.toString();
    this.addresses = host.getMultiaddrs().map((address) => parseAddress(address.toString()));
    this.#startedAt = Date.now();
    this.#repairedAt = clock();
    this.#links = new MeshLinks(name, gateway, this, timing.links, clock, random);
    this.#connections = new PeerConnections(host, this.#links, this, clock);
    this.#gossip = new Gossip(
      host,
      (peer) => this.#links.isAttached(peer),
      (bytes) => this.#onGossip(bytes),
    );
    this.#replica = new DirectoryReplica(name, identity.incarnation, this, this, clock(), timing.replica);
    this.#dialer = new Dialer(this.peerId, this, timing.dialer);
    this.#admission = new Admission(this.#dialer, log, clock());
    host.listeners.onInbound = () => this.#admission.visited(clock());
    host.listeners.onTooOld = (address) => this.#refuseAsTooOld(`a node at ${hostAndPort(address).host}`);
    host.listeners.onExcuse = (text) => this.#onExcuse(text);
    host.listeners.onTwin = () => this.onTwins(this.peerId);
  }

  async start(join: readonly string[], mdns: boolean, lastRefusal?: string | null): Promise<void> {
    if (lastRefusal !== undefined) this.#admission.resume(lastRefusal, clock());
    const own: Contact = { peer: this.peerId, addresses: reachable(this.addresses).slice(0, MAX_ADDRESSES) };
    this.#replica.write(CONTACT_KEY, encodeContact(own), clock());
    for (const address of join) this.#dialer.know(address, null, 'join', clock());
    this.#remembered = this.#identity.contacts();
    for (const contact of this.#remembered) this.#learn(contact);
    if (mdns) {
      this.#searchEnds = clock() + SEARCH;
      this.#host.addEventListener('peer:discovery', ({ detail: { id, multiaddrs } }) =>
        this.#learn(
          { peer: id.toString(), addresses: multiaddrs.map(String).slice(0, MAX_ADDRESSES) },
          'lan',
        ),
      );
    }
    this.#connections.start();
    this.#timers = [
      setInterval(() => this.#tick(), TICK),
      setInterval(() => this.#repairTick(), REPAIR_TICK),
    ];
    this.#tick();
    this.#log.info({ peer: this.peerId, addresses: this.addresses }, 'mesh: listening');
  }

  write(key: string, value: Uint8Array | null): void {
    if (key === CONTACT_KEY) throw new RangeError('The empty key of the directory is reserved.');
    if (Buffer.byteLength(key) + (value?.length ?? 0) > MAX_NODE_RECORD)
      throw new RangeError(`A record of the directory has ${MAX_NODE_RECORD} bytes at most.`);
    this.#replica.write(key, value === null ? null : Buffer.from(value), clock());
    this.#hurry();
  }

  sendWrites(): void {
    this.#replica.sendChanges();
  }

  nodes(): ClusterNode[] {
    const own: ClusterNode = {
      node: this.#name,
      state: 'alive',
      since: this.#startedAt,
      incarnation: this.#replica.incarnation,
      addresses: this.addresses,
      roundTrip: null,
      agents: this.#replica.part.count - 1,
      bytesIn: 0,
      bytesOut: 0,
    };
    const others = [...this.#replica.members.values()].map(
      ({ node, state, incarnation, part }): ClusterNode => ({
        node,
        state,
        since: this.#since.get(node) ?? this.#startedAt,
        incarnation,
        addresses: this.#contacts.get(node)?.addresses ?? [],
        roundTrip: this.#links.roundTrip(node),
        // The directory keeps a dead node's records for a while.
        agents: state === 'dead' ? 0 : Math.max(0, part.count - 1),
        ...this.#links.traffic(node),
      }),
    );
    others.sort((a, b) => (a.node < b.node ? -1 : 1));
    return [own, ...others, ...this.#dialer.unanswered().map((address) => this.#joining(address))];
  }

  replaceSecrets(secrets: readonly string[]): void {
    this.#host.secrets?.replace(secrets);
  }

  get hasJoined(): boolean {
    if (clock() < this.#searchEnds || this.#isSeeking || !this.#replica.isSettled) return false;
    // A peer that has not greeted yet may know further nodes.
    if (this.#connections.peers().some((peer) => !this.#links.isAttached(peer))) return false;
    return this.neighbours().every((node) => this.#replica.members.get(node)?.hasTold);
  }

  /** A join address may belong to a machine that is long gone. Each dial there takes seconds to fail. */
  get #isSeeking(): boolean {
    if (!this.#dialer.isSeeking) return false;
    if (this.#remembered.length === 0 || clock() < this.#strangersDueAt) return true;
    return !this.#remembered.every(({ peer }) => this.#links.isAttached(peer));
  }

  get refusal(): string | null {
    if (!this.#isClosing) this.#checkAdmission();
    return this.#admission.refusal;
  }

  async close(): Promise<void> {
    if (this.#isClosing) return;
    this.#isClosing = true;
    const end = clock() + this.#timing.drain;
    // Each link must be asked from the start.
    const isBusy = (): boolean => this.#links.outgoing.map((queue) => queue.isDrained()).includes(false);
    while (isBusy() && clock() < end) await sleep(CLOSING_POLL);
    this.#links.settle();
    this.#replica.leave();
    // A peer hangs up when it reads the farewell. Closing first could discard the farewell unread.
    const patience = clock() + this.#timing.drain;
    while (this.neighbours().length > 0 && clock() < patience) await sleep(CLOSING_POLL);
    for (const timer of this.#timers) clearInterval(timer);
    for (const timer of [this.#ackTimer, this.#hurryTimer]) if (timer !== null) clearTimeout(timer);
    this.#links.giveUpAll();
    await Promise.all([this.#keepContacts(), this.#host.stop()]);
  }

  // The directory's transport.

  gossip(message: GossipMessage): void {
    const bytes = encodeMessage(message);
    const neighbours = new Set(this.neighbours());
    // Gossip costs ten times as much as a link, and heartbeats go out every second. Use the links when no
    // node needs a relay.
    const isHeartbeat = message.type === 'heartbeat' && this.#isLinkedWithAll(neighbours);
    if (!isHeartbeat) this.#gossip.publish(bytes);
    // A farewell is never repeated, so it goes over the links too.
    if (isHeartbeat || message.type === 'farewell')
      for (const node of neighbours) this.#links.sendDirectory(node, bytes);
  }

  send(node: string, message: DirectMessage): boolean {
    return this.#links.sendDirectory(node, encodeMessage(message));
  }

  neighbours(): readonly string[] {
    return Array.from(this.#links.attached(), ({ node }) => node);
  }

  // Events from the directory.

  onRecord(node: string, key: string, value: Buffer | null): void {
    if (key === CONTACT_KEY) this.#onContact(node, value);
    else this.#gateway.onRecord(node, key, value);
  }

  onState(node: string, state: NodeState): void {
    this.#since.set(node, Date.now());
    this.#log.debug({ other: node, state }, 'mesh: node');
    this.#gateway.onNode(node, state);
    if (state === 'dead' || state === 'left') this.#links.giveUp(node);
    const contact = this.#contacts.get(node);
    if (state === 'left' && contact !== undefined) this.#dialer.forget(contact.peer);
  }

  onIncarnation(incarnation: number): void {
    this.#identity.keepIncarnation(incarnation).catch((error) => {
      this.#log.error({ err: error }, 'mesh: cannot save the incarnation of this node');
    });
  }

  // Events from links and connections.

  onAttached(node: string, peer: string): void {
    this.#log.debug({ other: node, peer }, 'mesh: linked');
    this.#excusesChanged = true;
    this.#replica.connected(node);
  }

  onReplaced(node: string): void {
    this.#log.info(
      { other: node },
      'mesh: a node has come back with a new identity, so it has lost its stored data',
    );
    this.#replica.replaced(node);
  }

  onDetached(node: string, peer: string, reason: Error | null): void {
    this.#log.debug({ other: node, peer, reason: reason?.message }, 'mesh: stream lost');
    this.#excusesChanged = true;
    if (!(reason instanceof FlowbusError) || reason.code !== 'NODE_TOO_OLD') return;
    this.#connections.refuseAsTooOld(peer, node);
    this.#links.giveUp(node);
  }

  onDirectory(node: string, bytes: Uint8Array): void {
    this.#replica.receive(node, decodeMessage(bytes), clock());
    this.#hurry();
  }

  onOwing(): void {
    this.#ackTimer = setTimeout(() => this.#links.settle(), ACK_DELAY);
  }

  onRefused(peer: string, node: string, code: string, byUs: boolean): void {
    this.#dialer.refused(peer, clock());
    const sharesKey = code === 'MESH_KEY_SHARED';
    const taken = `another one is called ${node} too: give each node a name of its own`;
    const reason = sharesKey ? `another running node has its mesh key: ${CURE_FOR_TWINS}` : taken;
    // Two nodes with the same name refuse each other when they meet directly.
    if (!byUs || node === this.#name) this.#admission.told(reason, byUs, clock());
    const message = byUs
      ? `mesh: refused a peer that calls itself ${node}, as another node does: give each node a name of its own`
      : `mesh: the cluster refuses this node, since ${reason}`;
    this.#logOnce({ code, peer, other: node }, message);
  }

  onTwins(peer: string): void {
    const other = this.#links.nodeOf(peer);
    const message = `mesh: two running nodes have the same mesh key${other === undefined ? '' : `, that of ${other}`}: ${CURE_FOR_TWINS}`;
    this.#logOnce({ code: 'MESH_KEY_SHARED', peer, other }, message);
  }

  onTooOld(node: string): void {
    this.#refuseAsTooOld(`the node ${node}`);
  }

  /** The first node of a cluster may know no address. So the dials of the others count too. */
  #refuseAsTooOld(who: string): void {
    this.#admission.told(tooOld(who), false, clock());
    this.#logOnce({ code: 'NODE_TOO_OLD' }, `mesh: ${tooOld(who)}`);
  }

  onDisconnected(peer: string): void {
    this.#dialer.lost(peer, clock());
  }

  // The dialer's network.

  dial(address: string): Promise<string> {
    return dial(this.#host, address, this.#connections);
  }

  isConnected(peer: string): boolean {
    return this.#connections.has(peer);
  }

  isOwn(address: string): boolean {
    return this.addresses.includes(address);
  }

  onUnreachable(address: string, error: Error): void {
    const hint = isUnreachable(error) ? '' : '; check that it is the meshPort of a node';
    this.#log.info(
      { address, reason: error.message },
      `mesh: cannot reach this address yet, and keeps retrying${hint}`,
    );
  }

  onReachable(address: string): void {
    this.#log.info({ address }, 'mesh: joined');
  }

  onRefusal(address: string, { code, message }: DialRefusal): void {
    this.#log.warn({ code, address }, `mesh: ${message}`);
  }

  #logOnce(fields: object, message: string): void {
    const key = `${JSON.stringify(fields)} ${message}`;
    if (this.#logged.has(key)) return;
    if (this.#logged.size >= MAX_LOGGED) this.#logged.clear();
    this.#logged.add(key);
    this.#log.error(fields, message);
  }

  /**
   * Whether every member has a link with this node. Dead members count, since others may still reach them.
   */
  #isLinkedWithAll(neighbours: ReadonlySet<string>): boolean {
    for (const { node, state } of this.#replica.members.values())
      if (state !== 'left' && !neighbours.has(node)) return false;
    return true;
  }

  #onExcuse(text: string): void {
    for (const { node, session, peerSession } of this.#links.all())
      if (text === excuseOf(peerSession, session)) this.#links.excuse(node);
  }

  #reportExcuses(): void {
    this.#excusesChanged = false;
    const excuses = this.#links.all().flatMap(({ node, session, peerSession }) => {
      const text = excuseOf(session, peerSession);
      const addresses = this.#contacts.get(node)?.addresses ?? [];
      return addresses.map((address) => ({ ...hostAndPort(address), text }));
    });
    this.onExcuses(excuses.filter(({ port }) => port > 0 && port < 65_536));
  }

  #onGossip(bytes: Uint8Array): void {
    try {
      this.#replica.receive(null, decodeMessage(bytes), clock());
      this.#hurry();
    } catch (error) {
      this.#log.debug({ err: error }, 'mesh: received gossip that cannot be read');
    }
  }

  #onContact(node: string, value: Buffer | null): void {
    const before = this.#contacts.get(node);
    if (value === null) {
      this.#contacts.delete(node);
      return;
    }
    try {
      const contact = decodeContact(value);
      if (before !== undefined && before.peer !== contact.peer) this.#dialer.forget(before.peer);
      this.#contacts.set(node, contact);
      this.#contactsChanged = this.#excusesChanged = true;
      this.#learn(contact);
    } catch (error) {
      this.#log.warn({ err: error, other: node }, 'mesh: the contact of a node cannot be read');
    }
  }

  #learn({ peer, addresses }: Contact, source: Source = 'learned'): void {
    for (const address of addresses) {
      try {
        this.#dialer.know(parseAddress(address), peer, source, clock());
      } catch {
        // Skip addresses that are not TCP.
      }
    }
  }

  #joining(address: string): ClusterNode {
    return {
      node: address,
      state: 'joining',
      since: this.#startedAt,
      incarnation: 0,
      addresses: [address],
      roundTrip: null,
      agents: 0,
      bytesIn: 0,
      bytesOut: 0,
    };
  }

  /** Ticks the directory at the fast interval until it has settled. */
  #hurry(): void {
    if (this.#hurryTimer !== null || this.#isClosing || this.#replica.isSettled) return;
    this.#hurryTimer = setTimeout(() => {
      this.#hurryTimer = null;
      this.#tickDirectory();
      this.#hurry();
    }, FAST_TICK);
  }

  #tickDirectory(): void {
    // Traffic on a link proves that a node is alive, even if gossip is broken.
    for (const { node, heardAt } of this.#links.attached()) this.#replica.heard(node, heardAt);
    this.#replica.tick(clock());
  }

  #tick(): void {
    this.#tickDirectory();
    this.#connections.tick();
    this.#links.tick();
    if (this.#isClosing) return;
    if (this.#excusesChanged) this.#reportExcuses();
    this.#dialer.tick(clock());
    this.#checkAdmission();
  }

  #checkAdmission(): void {
    this.#admission.check(this.#connections.isAccepted, () => this.hasJoined, clock());
  }

  #repairTick(): void {
    const now = clock();
    // After a stall of this process, healthy gossip can look broken.
    const heldUp = now - this.#repairedAt > 2 * REPAIR_TICK;
    this.#repairedAt = now;
    if (!heldUp) this.#repairGossip(now);
    for (const node of this.#since.keys()) if (!this.#replica.members.has(node)) this.#forget(node);
    if (this.#contactsChanged) void this.#keepContacts();
  }

  #repairGossip(now: number): void {
    const settled = this.#connections.peers().filter((peer) => {
      const since = this.#connections.since(peer);
      return since !== null && now - since >= GOSSIP_BEGINS && this.#links.isAttached(peer);
    });
    for (const peer of this.#gossip.broken(settled)) {
      this.#log.debug({ peer }, 'mesh: gossip is broken, reconnecting');
      this.#connections.hangUp(peer, new Error('Gossip with the peer is broken.'));
    }
  }

  #forget(node: string): void {
    const contact = this.#contacts.get(node);
    if (contact !== undefined) this.#dialer.forget(contact.peer);
    this.#contacts.delete(node);
    // The next start must not wait for this node. But a node that has lost all others needs their addresses.
    this.#contactsChanged ||= this.#contacts.size > 0;
    this.#since.delete(node);
    this.#links.forget(node);
  }

  async #keepContacts(): Promise<void> {
    this.#contactsChanged = false;
    try {
      await this.#identity.keepContacts([...this.#contacts.values()].slice(-REMEMBERED));
    } catch (error) {
      this.#log.error({ err: error }, 'mesh: cannot save the list of known nodes');
    }
  }
}

/**
 * Selects the addresses that other nodes can dial. Loopback is the last resort, because a remote node would
 * reach itself or a neighbour there.
 */
function reachable(addresses: readonly string[]): string[] {
  const beyond = addresses.filter((address) => !/^\/ip4\/127\.|^\/ip6\/::1\//.test(address));
  return beyond.length > 0 ? beyond : [...addresses];
}

/** Monotonic milliseconds. */
function clock(): number {
  return performance.now();
}
