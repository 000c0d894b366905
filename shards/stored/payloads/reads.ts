/** Reads the parts of a payload wherever they lie: in a pool, a mailbox or an archive, on any shard or node. */
import { FlowbusError } from '../../../lib/errors.js';
import { partSizeOf } from '../../../lib/wire/payload-calls.js';
import { type Place, readAddress } from '../../../lib/wire/stand-in.js';
import type { Part, PartRange } from '../../live/control/queries/payloads.js';
import type { Answer, Query, QueryTo } from '../../live/control/query.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Archive } from '../archive/archive.js';
import { readPart } from '../archive/lookups.js';
import type { MailboxRef } from '../mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import type { PayloadPool } from './pool.js';

/** Gets the parts of a range in order. Their bytes are valid only during the call. An error ends the read. */
export type OnPart = (part: Part, offset: number) => void;

export interface ReadsHost {
  readonly exchange: Exchange;
  readonly table: MailboxTable;
  readonly archive: Archive;
  readonly taskRouter: { fetch(home: MailboxRef, range: PartRange, onPart: OnPart): Promise<void> };
  /** Asks the home of the query's mailbox, else `node`, else all nodes. Rejects with the error of the answer. */
  readonly queries: {
    payload(query: QueryTo<'payloads'>, node?: string): Promise<Answer<'part' | 'subscribers' | 'passed'>>;
  };
}

export class PayloadReads {
  readonly #host: ReadsHost;
  readonly #pool: PayloadPool;
  readonly #partSize: number;

  constructor(host: ReadsHost, pool: PayloadPool) {
    this.#host = host;
    this.#pool = pool;
    this.#partSize = partSizeOf(host.exchange.settings.maxPayload);
  }

  /** Rejects with PAYLOAD_GONE, MAILBOX_UNAVAILABLE, OVERLOADED, or the error of `onPart`. */
  async read(address: string, offset: number, length: number, onPart: OnPart): Promise<void> {
    const place = readAddress(address);
    if (place === null) throw new FlowbusError('PAYLOAD_GONE');
    const range = { secret: place.secret, offset, length, partSize: this.#partSize };
    if (this.isHere(place)) return this.readHere(place, range, onPart);
    const home = place.mailbox === undefined ? undefined : this.#host.table.named(place.mailbox);
    if (home === undefined) return this.#askForEach(place, range, onPart);
    return this.#host.taskRouter.fetch(home, range, onPart);
  }

  isHere(place: Place): boolean {
    const { exchange, table } = this.#host;
    if (place.mailbox !== undefined) return table.named(place.mailbox)?.home != null;
    return place.shard === exchange.settings.slot && place.node === exchange.settings.node;
  }

  /** Like `read`, in a mailbox of this shard, or else in its pool. */
  async readHere(
    { mailbox }: { readonly mailbox?: string | undefined },
    { secret, offset, length, partSize }: PartRange,
    onPart: OnPart,
  ): Promise<void> {
    await this.#pageIn(mailbox, secret, offset, length);
    for (let at = offset, end = offset + length; at < end; at += partSize) {
      const part = this.#partHere(mailbox, secret, at, Math.min(partSize, end - at));
      onPart(part, at);
      end = Math.min(end, part.info.length);
    }
  }

  /** Answers the query of another shard for one part. */
  async answer(query: Query<'part'>): Promise<Part> {
    const { secret, offset, length } = query;
    const mailbox = 'mailbox' in query ? query.mailbox : undefined;
    await this.#pageIn(mailbox, secret, offset, length);
    const part = this.#partHere(mailbox, secret, offset, length);
    return { ...part, data: Buffer.from(part.data) };
  }

  async #pageIn(mailbox: string | undefined, secret: string, offset: number, length: number): Promise<void> {
    const home = mailbox === undefined ? null : this.#host.table.named(mailbox)?.home;
    if (!home?.pager.isActive || home.payloads === null) return;
    const parts = home.payloads.partsAt(secret, offset, length);
    await home.pager.fetch(parts);
    for (const part of parts) home.pager.verify(part);
  }

  #partHere(mailbox: string | undefined, secret: string, offset: number, length: number): Part {
    const { table, archive } = this.#host;
    const ref = mailbox === undefined ? null : table.named(mailbox);
    const inMemory = (ref === null ? this.#pool : ref?.home?.payloads)?.read(secret, offset, length);
    const part = inMemory ?? (ref?.home && archive.readOrRefuse(readPart, secret, offset, length));
    if (part) return part;
    const isMoving =
      ref !== null && (ref?.home == null || ref.rival !== null || archive.lacks(ref.notice.name));
    throw new FlowbusError(isMoving ? 'MAILBOX_UNAVAILABLE' : 'PAYLOAD_GONE');
  }

  /** A query ends when its node is lost, which a read in a pool needs. */
  async #askForEach(place: Place, { offset, length, partSize }: PartRange, onPart: OnPart): Promise<void> {
    const answers = new Map<number, Promise<Part>>();
    for (let at = offset; at < offset + length; at += partSize) {
      const answer = this.#ask(place, at, Math.min(partSize, offset + length - at));
      // The read may end before this part has its turn.
      answer.catch(() => {});
      answers.set(at, answer);
    }
    for (const [at, answer] of answers) {
      const part = await answer;
      onPart(part, at);
      if (at + part.data.length >= part.info.length) return;
    }
  }

  async #ask(place: Place, offset: number, length: number): Promise<Part> {
    const { secret, mailbox } = place;
    const where = mailbox === undefined ? { shard: place.shard } : { mailbox };
    const node = mailbox === undefined ? place.node : undefined;
    const reply = await this.#host.queries
      .payload({ op: 'part', secret, offset, length, ...where }, node)
      .catch((error: unknown) => {
        // A pool is in memory, so it has ended with its shard.
        const isLost = node !== undefined && (error as FlowbusError).code === 'MAILBOX_UNAVAILABLE';
        throw isLost
          ? new FlowbusError('PAYLOAD_GONE', 'The node or shard that held the payload is down.')
          : error;
      });
    if (reply.op !== 'part') throw new FlowbusError('INTERNAL');
    return reply.part;
  }
}
