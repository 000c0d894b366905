/** Carries out the calls of one WebSocket about large payloads, and bounds those that have no answer yet. */

import { FlowbusError } from '../../../lib/errors.js';
import { type PayloadAnswer, type PayloadCall, partSizeOf } from '../../../lib/wire/payload-calls.js';
import { standInOfBody, standInValue } from '../../../lib/wire/stand-in.js';
import type { Body } from '../../../lib/wire/task.js';
import type { Session } from '../../live/routing/session.js';
import type { OnPart } from '../../stored/payloads/reads.js';
import { clientOfSession } from './client-of.js';
import type { ConnectionContext } from './context.js';

/** Calls, where a stream counts once for each part that it asks for. So this bounds the answers on their way too. */
const MAX_OPEN = 128;
/** With this many bytes of answers unsent, reads fail. The client would soon count as a slow reader. */
const MAX_UNSENT = 4 * 1024 * 1024;
const MAX_ALIASES = 1024;

/** Gets the answers of one call. The bytes are valid only meanwhile. */
export interface PayloadReply {
  answer(answer: PayloadAnswer): void;
  part(data: Uint8Array): void;
}

export class PayloadCalls {
  readonly #context: ConnectionContext;
  readonly #session: Session;
  readonly #isOpen: () => boolean;
  /** The addresses of uploads, by their aliases. */
  readonly #addresses = new Map<string, string>();
  #open = 0;

  /** `isOpen`: the connection still serves the session. */
  constructor(context: ConnectionContext, session: Session, isOpen: () => boolean) {
    this.#context = context;
    this.#session = session;
    this.#isOpen = isOpen;
  }

  /** On another shard the calls of these uploads would fail, and later calls would overtake them. */
  get hasAliases(): boolean {
    return this.#addresses.size > 0;
  }

  /** Replies now, or until the returned promise settles. Copies the bytes of a `put` at once. */
  call(call: PayloadCall, { answer, part }: PayloadReply): Promise<void> | undefined {
    const { payloads, limiter, maxPayload } = this.#context;
    const client = clientOfSession(this.#session);
    const partSize = partSizeOf(maxPayload);
    switch (call.call) {
      case 'open':
        answer({
          address: this.#openUpload(client.name, call),
          hasRate: (client.rights && limiter.hasRateOfBytes(client.rights)) || undefined,
        });
        return;
      case 'put':
        if (client.rights !== undefined) limiter.charge(client.rights, 'bytes', call.data.length);
        payloads.pool.put(
          client.name,
          this.#addresses.get(call.address) ?? call.address,
          call.offset,
          call.data,
        );
        answer({});
        return;
      case 'share':
        return this.#counted(1, () => payloads.share(client, call.address, call).then(() => answer({})));
      case 'read':
        if (call.length > partSize)
          throw new FlowbusError('BAD_CONTROL', `A part has at most ${partSize} bytes.`);
        return this.#read(call, 1, ({ data }) => answer({ data }));
      case 'stream':
        return this.#read(call, Math.ceil(call.length / partSize), ({ data }) => part(data));
      case 'done':
        this.#done(call.address);
        return;
    }
  }

  /** Null unless the body's stand-in has an alias. Otherwise the body with the real address, and the upload's end. */
  resolve(body: Body): { body: Body; free: () => void } | null {
    const standIn = standInOfBody(body);
    const address = standIn?.address && this.#addresses.get(standIn.address);
    if (!address) return null;
    const alias = standIn.address!;
    return { body: { ...body, data: standInValue({ ...standIn, address }) }, free: () => this.#done(alias) };
  }

  #openUpload(name: string, call: PayloadCall & { call: 'open' }): string {
    const { payloads } = this.#context;
    const { alias, isUrgent } = call;
    payloads.check(call.size);
    if (alias !== undefined && this.#addresses.has(alias)) this.#done(alias);
    if (alias !== undefined && this.#addresses.size === MAX_ALIASES)
      throw new FlowbusError('LIMIT_REACHED', `A connection may have ${MAX_ALIASES} uploads with an alias.`);
    const address = payloads.pool.open(name, call, this.#isOpen, { isUrgent, isBrief: alias !== undefined });
    if (alias !== undefined) this.#addresses.set(alias, address);
    return address;
  }

  #read(
    { address, offset, length }: PayloadCall & { call: 'read' | 'stream' },
    parts: number,
    onPart: OnPart,
  ): Promise<void> {
    const session = this.#session;
    if (session.lanes.control.bytes + session.sink!.unsent > MAX_UNSENT)
      throw new FlowbusError('OVERLOADED', 'Too many answers wait for you. Repeat this call.');
    return this.#counted(parts, () =>
      this.#context.payloads.read(clientOfSession(session), address, offset, length, onPart),
    );
  }

  #done(address: string): void {
    this.#context.payloads.done(clientOfSession(this.#session), this.#addresses.get(address) ?? address);
    this.#addresses.delete(address);
  }

  /** With small frames, a single stream may have more than MAX_OPEN parts. */
  #counted(count: number, work: () => Promise<void>): Promise<void> {
    if (this.#open > 0 && this.#open + count > MAX_OPEN)
      throw new FlowbusError(
        'LIMIT_REACHED',
        `A connection may have ${MAX_OPEN} calls about payloads open. A stream counts once for each part.`,
      );
    this.#open += count;
    return work().finally(() => (this.#open -= count));
  }
}
