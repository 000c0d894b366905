/** Stores the parts of a payload in a mailbox of this shard. It fetches them from their pool, unless they are at hand. */
import { ERRORS, type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { Semaphore } from '../../../lib/queues/semaphore.js';
import { partSizeOf } from '../../../lib/wire/payload-calls.js';
import { type InParts, secretOf } from '../../../lib/wire/stand-in.js';
import type { TaskEventKind } from '../../../lib/wire/task.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { cannotStore } from '../mailboxes/errors.js';
import type { Home } from '../mailboxes/home.js';
import type { MailboxWriter, OwnKind } from '../mailboxes/mailbox-writer.js';
import { partFrame } from '../mailboxes/part-frames.js';
import type { PayloadReads } from './reads.js';

export interface Keeping {
  /** The room that the payload needs. */
  readonly kind: OwnKind;
  /** The parts count towards this sender's limit `stored`. */
  readonly from: string | null;
  /** The event that has the payload. */
  readonly step?: TaskEventKind;
  /** Where the payload lies, if not at its address. */
  readonly source?: string | undefined;
}

/** The bytes of a payload, if this shard has all of them in memory. */
type AtHand = (standIn: InParts) => Uint8Array | null;

/** Parts of one payload that are fetched or stored at a time. */
const AT_ONCE = 8;
/** Payloads that a shard fetches at a time. Their parts fit into the backlog of a link. */
const MAX_RUNNING = 4;

interface Coming {
  /** Its bytes that the mailbox does not count yet. */
  left: number;
  /** The room that each part needs. */
  readonly kind: OwnKind;
  readonly kept: Promise<void>;
}

export class Keeper {
  readonly atHand: AtHand;
  readonly #exchange: Exchange;
  readonly #writer: MailboxWriter;
  readonly #reads: PayloadReads;
  readonly #frames: FrameWriter;
  readonly #partSize: number;
  /** By secret. The room of the mailbox and of the journal bounds them. */
  readonly #coming = new WeakMap<Home, Map<string, Coming>>();
  readonly #copies = new Semaphore(MAX_RUNNING);

  constructor(exchange: Exchange, writer: MailboxWriter, reads: PayloadReads, atHand: AtHand) {
    this.#exchange = exchange;
    this.#writer = writer;
    this.#reads = reads;
    this.atHand = atHand;
    const { maxPayload } = exchange.settings;
    this.#partSize = partSizeOf(maxPayload);
    // The journal copies each frame at once, so all have the same memory. Only the head must begin as zeros.
    let memory: Uint8Array | undefined;
    this.#frames = new FrameWriter(maxPayload, (size) => {
      memory ??= new Uint8Array(maxPayload);
      return memory.subarray(0, size).fill(0, 0, maxPayload - this.#partSize);
    });
  }

  /**
   * Resolves when all parts are as safe as an acked message. A repeated call joins the first. Rejects with the errors of
   * an assured publish, or with PAYLOAD_GONE.
   */
  async keep(home: Home, standIn: InParts, { kind, from, step, source }: Keeping): Promise<void> {
    const secret = secretOf(standIn.address);
    const all = this.#coming.get(home) ?? new Map<string, Coming>();
    if (all.has(secret)) return all.get(secret)!.kept;
    if (home.payloads?.has(standIn)) return;
    refuse(home, this.#writer.refusalOfOwn(home, this.roomFor(home, standIn), kind));
    const release = from === null ? undefined : home.storedLimit?.reserveParts(from, standIn.length, step);
    const end = (): void => {
      all.delete(secret);
      if (release === undefined) return;
      if (home.payloads === null || home.role.isClosed) release();
      else home.payloads.takeOver(standIn, { from: from!, release });
    };
    const coming: Coming = {
      left: standIn.length,
      kind: kind === 'result' || kind === 'step' ? kind : 'stream',
      kept: this.#copies.run(() => this.#copy(home, standIn, source ?? standIn.address, coming)).finally(end),
    };
    this.#coming.set(home, all.set(secret, coming));
    return coming.kept;
  }

  /**
   * Like `keep`, but stores bytes that are at hand in this cycle. The caller then stores the stand-in, which must follow
   * the parts in the journal and on the way to the copy. See `followsParts`.
   */
  keepNow(home: Home, standIn: InParts, bytes: Uint8Array, { kind, from, step }: Keeping): void {
    refuse(home, this.#writer.refusalOfOwn(home, this.roomFor(home, standIn), kind));
    // This only checks the limit. The stand-in counts towards it.
    if (from !== null) home.storedLimit?.reserveParts(from, standIn.length, step)();
    const secret = secretOf(standIn.address);
    for (let at = 0; at < bytes.length; at += this.#partSize) {
      const frame = partFrame(this.#frames, secret, at, bytes.subarray(at, at + this.#partSize));
      // The stand-in may still be refused.
      this.#writer.storeOwn(home, BUS_NAME, frame, 0, () => home.payloads?.discard(standIn));
    }
  }

  /** The bytes that must be free before a payload is fetched. Otherwise many could fill the mailbox with halves. */
  roomFor(home: Home, standIn: InParts): number {
    // A repeated call joins the first, which has its room already.
    if (this.#coming.get(home)?.has(secretOf(standIn.address))) return 0;
    let bytes = standIn.length + this.#exchange.settings.maxPayload;
    for (const { left } of this.#coming.get(home)?.values() ?? []) bytes += left;
    return bytes;
  }

  async #copy(home: Home, standIn: InParts, source: string, coming: Coming): Promise<void> {
    let next = 0;
    let failure: unknown;
    const copyNext = async (): Promise<void> => {
      while (next < standIn.length && failure === undefined) {
        const offset = next;
        next += this.#partSize;
        await this.#copyPart(home, standIn, source, offset, coming.kind).catch(
          (error: unknown) => (failure ??= error),
        );
        coming.left = Math.max(0, coming.left - this.#partSize);
      }
    };
    await Promise.all(Array.from({ length: AT_ONCE }, copyNext));
    if (failure === undefined) return;
    home.payloads?.discard(standIn);
    throw failure;
  }

  async #copyPart(
    home: Home,
    standIn: InParts,
    source: string,
    offset: number,
    kind: OwnKind,
  ): Promise<void> {
    const { promise: stored, resolve } = Promise.withResolvers<ErrorCode | null>();
    const store = (data: Uint8Array): void => {
      this.#exchange.tick();
      const frame = partFrame(this.#frames, secretOf(standIn.address), offset, data);
      refuse(home, this.#writer.refusalOfOwn(home, frame.length, kind));
      this.#writer.storeOwn(home, BUS_NAME, frame, 0, resolve);
    };
    const bytes = this.atHand(standIn);
    if (bytes !== null) store(bytes.subarray(offset, offset + this.#partSize));
    else
      await this.#reads.read(source, offset, this.#partSize, ({ info, data }) => {
        if (info.length !== standIn.length) throw new FlowbusError('PAYLOAD_GONE');
        store(data);
      });
    refuse(home, await stored);
  }
}

function refuse(home: Home, code: ErrorCode | null): void {
  const { notice } = home;
  if (code === 'JOURNAL_FULL' && home.expectsTakeover) throw cannotStore(notice.name);
  if (code === 'MAILBOX_FULL')
    throw new FlowbusError(
      code,
      `The mailbox ${notice.name} has no room for this payload. ${ERRORS[code].remedy}`,
    );
  if (code !== null) throw new FlowbusError(code);
}
