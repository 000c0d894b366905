/**
 * Payloads that do not fit into a frame. Only their small stand-ins take the path of messages.
 *
 *   1. The sender uploads the parts into the pool of its shard (pool.ts).
 *   2. `share` has each matching mailbox fetch and keep them (keeper.ts), and asks who else will read them.
 *   3. The sender publishes the stand-in.
 *   4. Each receiver pulls the parts, from the pool or from its mailbox. So urgent messages pass between two parts.
 *
 * A task needs no `share`. Its payload of up to MAX_CARRIED bytes travels on to the home with its call (carried.ts).
 * All doors use this class.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { mayOwn } from '../../../lib/security/names.js';
import type { Rights } from '../../../lib/security/rights.js';
import { AGENT_PREFIX, isAddress, publishProblem, REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { type Audience, MAX_CARRIED } from '../../../lib/wire/payload-calls.js';
import { type InParts, readAddress, secretOf } from '../../../lib/wire/stand-in.js';
import type { SharedNumbers } from '../../base/runtime/shared-numbers.js';
import type { Sessions } from '../../live/agents/sessions.js';
import { type Readers, subscribersReply, UNKNOWN_READER } from '../../live/control/queries/payloads.js';
import type { Answer, Query, QueryTo } from '../../live/control/query.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { notServedHere } from '../mailboxes/errors.js';
import { mailboxesOf } from '../mailboxes/mailbox-ref.js';
import type { Mailboxes } from '../mailboxes/mailboxes.js';
import { Carried } from './carried.js';
import { Keeper } from './keeper.js';
import { ANY_READER, PayloadPool } from './pool.js';
import { type PayloadLimits, PoolRoom } from './pool-room.js';
import { type OnPart, PayloadReads, type ReadsHost } from './reads.js';

export interface PayloadClient {
  readonly name: string;
  /** Undefined if nothing limits the client. */
  readonly rights: Rights | undefined;
}

/** The parts of the shard that payloads use. */
interface PayloadHost extends ReadsHost {
  readonly sessions: Sessions;
  readonly mailboxes: Mailboxes;
  readonly emergency: { admitAssured(lane: number): void };
}

export class Payloads {
  readonly pool: PayloadPool;
  readonly carried = new Carried();
  readonly reads: PayloadReads;
  readonly keeper: Keeper;
  readonly maxMessage: number;
  readonly #host: PayloadHost;

  constructor(host: PayloadHost, numbers: SharedNumbers, limits: PayloadLimits) {
    const { exchange, sessions, mailboxes } = host;
    this.#host = host;
    this.maxMessage = limits.maxMessage;
    this.pool = new PayloadPool(exchange, sessions.directory, new PoolRoom(exchange, numbers, limits));
    this.reads = new PayloadReads(host, this.pool);
    this.keeper = new Keeper(exchange, mailboxes.writer, this.reads, (standIn) => this.atHand(standIn));
  }

  /** The bytes of a payload that is small enough to travel with its call, if this shard has them in memory. */
  atHand(standIn: InParts): Uint8Array | null {
    const bytes = this.carried.bytesOf(standIn) ?? this.pool.bytesOf(standIn);
    return bytes?.length === standIn.length && bytes.length <= MAX_CARRIED ? bytes : null;
  }

  // For the doors.

  /** Throws PAYLOAD_TOO_LARGE unless a payload of this size may travel in parts. */
  check(size: number): void {
    if (size > this.maxMessage)
      throw new FlowbusError(
        'PAYLOAD_TOO_LARGE',
        `The payload has ${size} bytes, and maxMessage is ${this.maxMessage}.`,
      );
  }

  /** Readies the client's upload for a message. Rejects like the publish of that message, or with PAYLOAD_GONE. */
  async share({ name, rights }: PayloadClient, address: string, audience: Audience): Promise<void> {
    const { topic, assured, lane } = audience;
    const { info, isSent } = this.pool.whole(name, address);
    if (isSent) return;
    if (topic.startsWith(REPLY_PREFIX)) return this.pool.send(name, address, null, ANY_READER);
    const problem = publishProblem(topic);
    if (problem !== null) throw new FlowbusError(problem.code, problem.message);
    const refusal = rights?.publishRefusal(topic, this.#host.sessions.directory) ?? null;
    if (refusal !== null) throw new FlowbusError('FORBIDDEN_TOPIC', refusal);
    if (assured && lane !== undefined) this.#host.emergency.admitAssured(lane);
    await this.#toMailboxes(name, { ...info, address }, audience);
    this.pool.send(name, address, topic, await this.#liveReaders(audience));
  }

  /** Rejects with FORBIDDEN_TOPIC, PAYLOAD_GONE, MAILBOX_UNAVAILABLE or OVERLOADED. */
  read(
    client: PayloadClient,
    address: string,
    offset: number,
    length: number,
    onPart: OnPart,
  ): Promise<void> {
    return this.reads.read(address, offset, length, (part, at) => {
      if (!mayRead(client, part.readers))
        throw new FlowbusError('FORBIDDEN_TOPIC', `${client.name} may not get the message of this payload.`);
      onPart(part, at);
    });
  }

  /** The client needs a payload in a pool no more. If the pool never hears of it, it waits its full time. */
  done({ name: reader }: PayloadClient, address: string): void {
    const place = readAddress(address);
    if (place === null || place.mailbox !== undefined) return;
    const { secret, shard, node } = place;
    if (this.reads.isHere(place)) this.pool.done(reader, secret);
    else this.#host.queries.payload({ op: 'has-read', shard, secret, reader }, node).catch(ignoreRefusal);
  }

  /** Makes a mailbox on any node keep the payload of a dead letter again. Rejects like an assured publish. */
  async restore(mailbox: string, standIn: InParts, bytes: Uint8Array): Promise<void> {
    const source = this.pool.lend(standIn, bytes, null);
    try {
      await this.#host.queries.payload({ op: 'keep', mailbox, from: null, standIn, source });
    } finally {
      this.pool.done(BUS_NAME, secretOf(source));
    }
  }

  /** Groups store live messages too, as far as they can. */
  async #toMailboxes(from: string, standIn: InParts, { topic, assured }: Audience): Promise<void> {
    const { exchange, queries } = this.#host;
    const kept = mailboxesOf(exchange.route(topic))
      .filter(({ isGroup }) => assured || isGroup)
      .map(({ notice }) => queries.payload({ op: 'keep', mailbox: notice.name, from, standIn }));
    await Promise.all(assured ? kept : kept.map((one) => one.catch(ignoreRefusal)));
  }

  async #liveReaders({ topic, assured, delayed }: Audience): Promise<readonly string[]> {
    const { exchange, queries } = this.#host;
    const route = exchange.route(topic);
    if (delayed || route.empty) return [];
    if (isAddress(topic)) return assured ? [] : [topic.slice(AGENT_PREFIX.length)];
    const { watchers } = route;
    if (watchers.length === 0) return this.#subscribersHere(topic);
    const node = watchers.includes(exchange.gateway!) ? undefined : exchange.settings.node;
    const reply = await queries.payload({ op: 'subscribers', topic }, node).catch(ignoreRefusal);
    return reply?.op === 'subscribers' ? reply.names : [UNKNOWN_READER];
  }

  // For other shards and nodes.

  async answer(query: QueryTo<'payloads'>): Promise<Answer<'part' | 'subscribers' | 'passed'>> {
    if (query.op === 'subscribers') return subscribersReply(this.#subscribersHere(query.topic));
    if (query.op === 'part') return { op: 'part', part: await this.reads.answer(query) };
    if (query.op === 'keep') await this.#keepHere(query);
    else this.pool.done(query.reader, query.secret);
    return { op: 'passed' };
  }

  /** A client that reads no stand-ins fetches no payload. A session without a sender number is an event stream. */
  #subscribersHere(topic: string): string[] {
    return this.#host.exchange
      .route(topic)
      .listeners.filter(({ readsStandIns, ids }) => readsStandIns || !ids.announces)
      .map(({ sender, agent }) => (sender.number === 0 ? UNKNOWN_READER : agent.agentId));
  }

  async #keepHere({ mailbox, from, standIn, source }: Query<'keep'>): Promise<void> {
    const home = this.#host.table.named(mailbox)?.home;
    if (home == null) throw notServedHere(mailbox);
    // A `source` means a replay, see `MailboxWriter.replay`.
    await this.keeper.keep(home, standIn, { kind: source === undefined ? 'job' : 'result', from, source });
  }
}

function mayRead({ name, rights }: PayloadClient, { topic, owner }: Readers): boolean {
  if (topic === null || name === owner || rights?.mayReceive(topic) !== false) return true;
  return owner !== undefined && (owner === rights.identity.owner || mayOwn(rights.identity, owner));
}
