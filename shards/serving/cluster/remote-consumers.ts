/**
 * The agents of other nodes that consume from local mailboxes. A local shard sees each as a session of the
 * gateway, with its own sender number.
 */

import { LargeMap } from '../../../lib/large-map.js';
import type { Strides } from '../../base/queues/chores.js';
import { ADRIFT, type Leaving } from '../../live/control/leaving.js';
import { slotOfHandle } from '../../live/control/mailbox-notice.js';
import { encodeControlMessage } from '../../live/control/messages.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { firstEngineOf, type SenderId } from '../../live/routing/sender-ids.js';
import type { ForeignSenders } from './foreign-ids.js';
import type { RemoteNode } from './remote-node.js';

/** The mailboxes of a remote consumer. A shard that keeps copies here is one consumer with thousands. */
class RemoteConsumerMailboxes {
  /** Maps consumer tags to handles. */
  readonly #handles = new LargeMap<number, number>();
  /** Maps handles to tags. A consumer may have used several tags for one mailbox. */
  readonly #tags = new LargeMap<number, number[]>();

  get size(): number {
    return this.#handles.size;
  }

  get(tag: number): number | undefined {
    return this.#handles.get(tag);
  }

  handles(): Iterable<number> {
    return this.#tags.keys();
  }

  set(tag: number, handle: number): void {
    this.delete(tag);
    this.#handles.set(tag, handle);
    this.#tags.set(handle, (this.#tags.get(handle) ?? []).concat(tag));
  }

  delete(tag: number): void {
    const handle = this.#handles.get(tag);
    if (handle === undefined) return;
    this.#handles.delete(tag);
    const tags = this.#tags.get(handle)!;
    tags.splice(tags.indexOf(tag), 1);
    if (tags.length === 0) this.#tags.delete(handle);
  }

  /** Deletes all tags of a mailbox. */
  forget(handle: number): void {
    for (const tag of this.#tags.get(handle) ?? []) this.#handles.delete(tag);
    this.#tags.delete(handle);
  }
}

export interface RemoteConsumer {
  readonly node: RemoteNode;
  /** The consumer's sender number on its own node. */
  readonly session: number;
  readonly id: SenderId;
  readonly mailboxes: RemoteConsumerMailboxes;
  /** False for a shard whose mailboxes have copies here. It leases no messages, so it need not leave them. */
  isAgent: boolean;
  /** Its consume requests that no shard has answered yet. */
  questions: number;
}

export class RemoteConsumers {
  readonly #exchange: Exchange;
  readonly #senders: ForeignSenders;
  /** Keyed by local number, and by node and remote number. The gateway's sender numbers bound both maps. */
  readonly #all = new Map<number, RemoteConsumer>();
  readonly #byNode = new Map<RemoteNode, Map<number, RemoteConsumer>>();
  /** Forgotten consumers that have not yet left all their mailboxes. */
  readonly #leaving = new Set<RemoteConsumer>();

  constructor(exchange: Exchange, senders: ForeignSenders) {
    this.#exchange = exchange;
    this.#senders = senders;
  }

  find(number: number): RemoteConsumer | undefined {
    return this.#all.get(number);
  }

  /** Finds a consumer by its sender number on its own node. */
  of(node: RemoteNode, session: number): RemoteConsumer | undefined {
    return this.#byNode.get(node)?.get(session);
  }

  /** Finds or registers a consumer. Returns null if all sender numbers are in use. */
  welcome(node: RemoteNode, session: number, name: string): RemoteConsumer | null {
    const known = this.#byNode.getOrInsert(node, new Map());
    const before = known.get(session);
    if (before?.id.text === name) return before;
    // The other node has given this number to another agent.
    if (before !== undefined) this.forget(before);
    const id = this.#senders.allot(name);
    if (id === null) return null;
    const consumer = {
      node,
      session,
      id,
      mailboxes: new RemoteConsumerMailboxes(),
      isAgent: false,
      questions: 0,
    };
    known.set(session, consumer);
    this.#all.set(id.number, consumer);
    return consumer;
  }

  /** Tells the mailbox's shard that the consumer has left. */
  leave({ id }: RemoteConsumer, handle: number, leaving: Leaving): void {
    this.#exchange.peers[slotOfHandle(handle)]?.tell(
      encodeControlMessage({ ...leaving, t: 'leave', session: id.number, handle }),
    );
  }

  /** Removes a consumer from all its mailboxes. The agent may come back by another route. */
  forget(consumer: RemoteConsumer): void {
    this.#forgetAll([consumer]);
  }

  #forgetAll(consumers: readonly RemoteConsumer[]): void {
    const isRunning = this.#leaving.size > 0;
    for (const consumer of consumers) {
      if (!this.#all.delete(consumer.id.number)) continue;
      this.#byNode.get(consumer.node)?.delete(consumer.session);
      this.#leaving.add(consumer);
    }
    if (!isRunning) this.#exchange.chores.start('consumers of another node that leave', this.#leaveAll());
  }

  *#leaveAll(): Strides {
    for (const consumer of this.#leaving) {
      if (consumer.isAgent)
        for (const handle of consumer.mailboxes.handles()) {
          this.leave(consumer, handle, ADRIFT);
          yield;
        }
      this.#exchange.senders.giveBack(consumer.id, this.#exchange.now);
      yield;
      this.#leaving.delete(consumer);
    }
  }

  nodeLost(node: RemoteNode): void {
    this.#forgetAll(this.#allOf(node));
    this.#byNode.delete(node);
  }

  /** A shard of `node` has died. That node corrects this for agents that have moved, see local-consumers.ts. */
  engineLost(node: RemoteNode, slot: number): void {
    this.#forgetAll(this.#allOf(node).filter(({ session }) => firstEngineOf(session) === slot));
  }

  #allOf(node: RemoteNode): RemoteConsumer[] {
    return [...(this.#byNode.get(node)?.values() ?? [])];
  }
}
