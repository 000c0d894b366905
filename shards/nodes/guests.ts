/** Agents of other nodes that consume here. To the shards of this node they are sessions of the gateway, each with a sender number of its own. */
import type { Exchange } from '../exchange.js';
import { ADRIFT, type Leaving } from '../mailboxes/leaving.js';
import { slotOfHandle } from '../mailboxes/mailbox-ref.js';
import { type SenderId, workerOfSender } from '../sender-ids.js';
import { encodeTalk } from '../talk.js';
import type { LinkedNode } from './linked-node.js';

export interface Guest {
  readonly node: LinkedNode;
  /** Its number there. */
  readonly session: number;
  readonly id: SenderId;
  /** By what it calls them, the handles of its mailboxes. */
  readonly mailboxes: Map<number, number>;
}

export interface GuestPort {
  /** A number for somebody who is called `text`; null: all are in use. */
  allot(text: string): SenderId | null;
}

export class Guests {
  readonly #exchange: Exchange;
  readonly #port: GuestPort;
  /** By their numbers here, and by node and their numbers there. Bounded by the sender numbers of the gateway. */
  readonly #all: Map<number, Guest>;
  readonly #byNode: Map<LinkedNode, Map<number, Guest>>;

  constructor(exchange: Exchange, port: GuestPort) {
    this.#exchange = exchange;
    this.#port = port;
    this.#all = new Map();
    this.#byNode = new Map();
  }

  find(number: number): Guest | undefined {
    return this.#all.get(number);
  }

  /** As its node calls it. */
  of(node: LinkedNode, session: number): Guest | undefined {
    return this.#byNode.get(node)?.get(session);
  }

  /** Null: there are too many. */
  welcome(node: LinkedNode, session: number, name: string): Guest | null {
    const known = this.#byNode.get(node) ?? new Map<number, Guest>();
    this.#byNode.set(node, known);
    const before = known.get(session);
    if (before?.id.text === name) return before;
    // The number is somebody else's by now.
    if (before !== undefined) this.forget(before);
    const id = this.#port.allot(name);
    if (id === null) return null;
    const guest = { node, session, id, mailboxes: new Map<number, number>() };
    known.set(session, guest);
    this.#all.set(id.number, guest);
    return guest;
  }

  /** It consumes from a mailbox no more, by whatever it calls that. */
  forgetMailbox({ mailboxes }: Guest, handle: number | undefined): void {
    for (const [tag, known] of mailboxes) if (known === handle) mailboxes.delete(tag);
  }

  /** The shard where the mailbox lives hears that it consumes no more. */
  leave({ id }: Guest, handle: number, leaving: Leaving): void {
    this.#exchange.peers[slotOfHandle(handle)]?.tell(
      encodeTalk({ ...leaving, t: 'leave', session: id.number, handle }),
    );
  }

  /** Its node, or its shard there, is gone; the agent may come back by another way. */
  forget(guest: Guest): void {
    const { node, session, id, mailboxes } = guest;
    for (const handle of mailboxes.values()) this.leave(guest, handle, ADRIFT);
    this.#all.delete(id.number);
    this.#byNode.get(node)?.delete(session);
    this.#exchange.senders.giveBack(id, this.#exchange.now);
  }

  nodeLost(node: LinkedNode): void {
    for (const guest of this.#allOf(node)) this.forget(guest);
    this.#byNode.delete(node);
  }

  /** The process of a shard of `node` is gone, and its agents with it. */
  workerLost(node: LinkedNode, slot: number): void {
    for (const guest of this.#allOf(node)) if (workerOfSender(guest.session) === slot) this.forget(guest);
  }

  /** The process of a shard here is gone, and the mailboxes that lived there with it. */
  shardLost(slot: number): void {
    for (const { mailboxes } of this.#all.values())
      for (const [tag, handle] of mailboxes) if (slotOfHandle(handle) === slot) mailboxes.delete(tag);
  }

  #allOf(node: LinkedNode): Guest[] {
    return [...(this.#byNode.get(node)?.values() ?? [])];
  }
}
