/**
 * Dispatches the control messages and records that other engines send to a shard. Messages that every engine
 * handles alike, such as subscriptions and holds, are handled in routing/ instead.
 */

import { OFFSET_LANE } from '../../lib/wire/frame.js';
import { RecordKind } from '../base/links/links.js';
import type { Strides } from '../base/queues/chores.js';
import type { Invitations } from '../live/agents/invitations.js';
import type { Sessions } from '../live/agents/sessions.js';
import { numberOfHandle } from '../live/control/mailbox-notice.js';
import type { ControlMessage } from '../live/control/messages.js';
import type { Retained } from '../live/history/retained.js';
import type { Cuts } from '../live/routing/cuts.js';
import type { Exchange } from '../live/routing/exchange.js';
import type { ControlHandler, ValueState } from '../live/routing/inbound.js';
import type { Peer } from '../live/routing/peer.js';
import type { SenderId } from '../live/routing/sender-ids.js';
import type { SubscriptionBarrier } from '../live/routing/subscription-barrier.js';
import type { Assured } from '../stored/mailboxes/assured.js';
import type { Backpressure } from '../stored/mailboxes/backpressure.js';
import type { Consuming } from '../stored/mailboxes/consuming.js';
import type { Delivery } from '../stored/mailboxes/delivery.js';
import { readStoredRecord, SESSION_PREFIX, STORED_SIZE } from '../stored/mailboxes/mailbox-records.js';
import type { MailboxTable } from '../stored/mailboxes/mailbox-table.js';
import type { Mailboxes } from '../stored/mailboxes/mailboxes.js';
import { FIRST_COPY_REF } from '../stored/replication/home/asking.js';
import type { Relocation } from '../stored/replication/relocation.js';
import type { TaskRouter } from '../tasks/router.js';
import type { ClusterQuery } from './admin/cluster-query.js';
import type { ClusterView } from './admin/cluster-view.js';
import type { Pulse } from './admin/pulse.js';
import type { Arrivals } from './handover/arrivals.js';
import type { Departures } from './handover/departures.js';

/** The parts of a shard that other engines address. `Shard` implements this. */
export interface ShardParts {
  readonly table: MailboxTable;
  readonly mailboxes: Mailboxes<Relocation>;
  readonly assured: Assured;
  readonly consuming: Consuming;
  readonly delivery: Delivery;
  readonly backpressure: Backpressure;
  readonly queries: ClusterQuery;
  readonly taskRouter: TaskRouter;
  readonly cluster: ClusterView;
  readonly invitations: Invitations;
  readonly pulse: Pulse;
  readonly retained: Retained;
  readonly exchange: Exchange;
  readonly cuts: Cuts;
  readonly departures: Departures;
  readonly arrivals: Arrivals;
}

export class ShardControl implements ControlHandler {
  readonly cuts: Cuts;
  readonly #sessions: Sessions;
  readonly #parts: ShardParts;
  readonly #barrier: SubscriptionBarrier;
  readonly #onUp: (peer: Peer) => void;

  constructor(
    sessions: Sessions,
    parts: ShardParts,
    barrier: SubscriptionBarrier,
    onUp: (peer: Peer) => void,
  ) {
    this.cuts = parts.cuts;
    this.#sessions = sessions;
    this.#parts = parts;
    this.#barrier = barrier;
    this.#onUp = onUp;
  }

  arrives(topic: string, from: SenderId, src: Uint8Array, start: number): ValueState {
    const { retained, exchange } = this.#parts;
    return retained.order.arrives(exchange, topic, from, src, start);
  }

  /** A shard delivers a retained message like any other. */
  retained(): boolean {
    return false;
  }

  heard(peer: Peer, message: ControlMessage): void {
    const { table, mailboxes, consuming, backpressure, queries, cluster } = this.#parts;
    const { exchange, departures, arrivals } = this.#parts;
    mailboxes.damage?.heard(message);
    mailboxes.relocation.heard(message);
    switch (message.t) {
      case 'agent':
        this.#sessions.presence.heard(message.record);
        break;
      case 'newcomer':
        this.#sessions.presence.newcomers.add(message.agentId, message.node);
        break;
      case 'node':
        if (message.state === 'gone') {
          this.#sessions.presence.nodeGone(message.node);
          mailboxes.relocation.replication?.nodeGone(message.node);
        } else this.#sessions.presence.nodeSuspect(message.node);
        break;
      case 'retire':
        mailboxes.relocation.retiring?.heardRound(message.round);
        break;
      case 'hosts':
        mailboxes.relocation.retiring?.heardHosts(message.count);
        break;
      case 'majority':
        cluster.heardMajority(message.isHeard);
        cluster.oldNode = message.oldNode;
        break;
      case 'quota-homes':
        queries.setQuotaHomes(message.nodes);
        break;
      case 'reach':
        cluster.heardReach(message.reach, this.#sessions.all());
        queries.suspected([...message.reach.suspects, ...message.reach.sick]);
        break;
      case 'pulse-heard':
        this.#parts.pulse.answered(message.canGiveUp);
        break;
      case 'declared-lost':
        cluster.declaredLost(message.ref, message.answer);
        break;
      case 'connected-nodes':
        this.#parts.queries.connected(message.nodes);
        cluster.replicas = message.replicas;
        break;
      case 'addresses':
        cluster.setAddresses(message.urls, this.#sessions.all());
        break;
      case 'neighbours':
        this.#parts.invitations.neighbours = new Map(message.nodes);
        break;
      case 'not-ready':
        cluster.notReady = message.reason;
        break;
      case 'mesh-gap':
        this.#sessions.meshGaps.lost();
        break;
      case 'again':
        for (const topic of message.topics) this.#parts.retained.order.again.add(topic);
        break;
      case 'cluster-applied':
        this.#barrier.applied(message.n);
        break;
      case 'mailboxes':
        if (message.renew) table.beginSync(peer.slot);
        for (const notice of message.add) table.add(notice, null);
        for (const handle of message.remove) {
          const name = table.find(handle)?.notice.name;
          table.remove(handle);
          if (name !== undefined && table.named(name) === undefined) consuming.gone(name);
        }
        if (message.last) table.endSync(peer.slot);
        break;
      case 'joined':
        table.heardAll(peer.slot);
        break;
      case 'consume':
        consuming.asked(peer, message.ref, message.session, message.tag, message.spec);
        break;
      case 'consuming':
        if (message.ref >= FIRST_COPY_REF)
          mailboxes.relocation.replication?.answered(message.ref, message.handle, message.code);
        else consuming.answered(message.ref, message.handle, message.tag, message.code, message.message);
        break;
      case 'consume-there':
        consuming.askElsewhere(message.ref, message.tag, message.slot);
        break;
      case 'query':
        queries.heard(peer, message.envelope);
        break;
      case 'nodes':
        cluster.answered(message.ref, message.nodes, message.last);
        break;
      case 'leave':
        mailboxes.leave(message.session, numberOfHandle(message.handle), message);
        break;
      case 'pressure':
        backpressure.heard(message.notice);
        break;
      case 'breaker':
      case 'recall':
        consuming.told(message);
        break;
      case 'consumers-dropped':
        exchange.chores.start(
          'consumers of a lost shard',
          consuming.consumeAgainAfterLoss(message.slot, this.#sessions.all()),
        );
        break;
      case 'topic-ids':
        exchange.topicIds.former.learn(message.ids);
        break;
      case 'offer':
        arrivals.offered(peer, message);
        break;
      case 'offered':
        departures.answered(message.ref, message.known);
        break;
      case 'withdraw':
        arrivals.withdrawn(peer, message.sender);
        break;
    }
  }

  record(peer: Peer, kind: RecordKind, src: Uint8Array, start: number, end: number): void {
    const { assured, delivery } = this.#parts;
    switch (kind) {
      case RecordKind.assured:
        assured.arrived(peer.slot, src, start, end);
        break;
      case RecordKind.stored:
        for (let at = start; at < end; at += STORED_SIZE) {
          const { token, stored, code, first, count } = readStoredRecord(src, at);
          assured.settle(peer.slot, token, stored, code, first, count);
        }
        break;
      case RecordKind.deliver:
        delivery.delivered(src, start, end, src[start + SESSION_PREFIX + OFFSET_LANE] & 7);
        break;
      case RecordKind.acks:
        delivery.acked(src, start, end);
        break;
      case RecordKind.nack:
        delivery.nacked(src, start, end);
        break;
      case RecordKind.giveBack:
        delivery.returned(src, start);
        break;
      case RecordKind.task:
        this.#parts.taskRouter.heard(peer, src, start, end);
        break;
    }
  }

  *sync(peer: Peer): Strides {
    const { mailboxes } = this.#parts;
    mailboxes.damage?.sync(peer);
    mailboxes.relocation.sync(peer);
    yield* mailboxes.sync(peer);
    yield* this.#sessions.sync((bytes) => peer.tell(bytes));
  }

  up(peer: Peer): void {
    peer.up = true;
    this.#onUp(peer);
  }

  /**
   * An engine has died. Its sessions stop consuming, and its unanswered publishes may or may not be stored.
   */
  lost(slot: number): void {
    if (this.#sessions.presence.isGateway(slot)) {
      this.#barrier.gatewayLost();
      this.#sessions.meshGaps.lost();
      this.#parts.mailboxes.relocation.gatewayLost();
    }
    this.#sessions.presence.peerLost(slot);
    this.#parts.consuming.peerLost(slot);
    this.#parts.assured.peerLost(slot);
    this.#parts.backpressure.peerLost(slot);
    this.#parts.queries.peerLost(slot);
    this.#parts.taskRouter.peerLost(slot);
    this.#parts.cluster.peerLost(slot);
    this.#parts.departures.peerLost(slot);
    this.#parts.arrivals.peerLost(slot);
  }
}
