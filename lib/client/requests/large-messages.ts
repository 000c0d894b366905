/**
 * Messages that are packed or uploaded before the outbox gets their stand-in. Later messages of the same topic and
 * lane wait behind them, in a queue that exists only for that time.
 *
 *   pack ─▶ upload ─▶ be first in the queue ─▶ share ─▶ outbox
 */

import { FlowbusError } from '../../errors.js';
import { Semaphore } from '../../queues/semaphore.js';
import { sleep } from '../../repeating.js';
import { REPLY_PREFIX } from '../../topics/topic.js';
import { DELIVERY_MARGIN } from '../../wire/delivery.js';
import { ERROR_HEADER } from '../../wire/extensions.js';
import { passesHolds } from '../../wire/flow.js';
import { Encoding, Flag } from '../../wire/frame.js';
import type { OutgoingExtensions } from '../../wire/outgoing-extensions.js';
import { noticeOf, standInValue } from '../../wire/stand-in.js';
import type { Body } from '../../wire/task.js';
import { toHex } from '../../wire/text.js';
import { unlessAborted } from '../aborting.js';
import { asFlowbusError, compressOf } from '../checks.js';
import type { Line } from '../connection/line.js';
import { crowdPause } from '../connection/outage.js';
import { copyOf, leftOf } from '../deferred.js';
import type { WriteOptions } from '../message-options.js';
import { EncodedPayload } from '../payload.js';
import type { PayloadLine } from '../payloads/payload-line.js';
import { checkSize, type Form, formOf, POOL_PATIENCE, STAND_IN_SIZE, Upload } from '../payloads/upload.js';
import type { Losses } from '../sending/losses.js';
import type { Outbox, Outgoing } from '../sending/outbox.js';
import type { OutgoingTopics } from '../sending/outgoing-topics.js';
import type { DirectoryClient } from './directory.js';
import type { AckKey, Requests, Unwritten } from './requests.js';

/** The frame of a message in parts must have this much room (bytes), for its stand-in with the longest address. */
const LEAST_ROOM = STAND_IN_SIZE + 256;
/** About the memory of a waiting message besides its payload (bytes). */
const OVERHEAD = 1024;
/** This many of the largest payloads may wait, besides `maxBuffered`. */
const MAX_LARGEST = 4;
/** An assured publish without a timeout waits on while a part has left within this time (ms). */
const MOVING = 5000;
/** Such a publish also waits this long for packing, and for mailboxes that fetch the parts (ms). */
const WORKING = 30_000;
/** The pause between two looks at a full outbox, and at a pool that stays full (ms). */
const OUTBOX_POLL = 10;
const POOL_POLL = 1000;

interface Parts {
  readonly line: Line;
  readonly outbox: Outbox;
  readonly topics: OutgoingTopics;
  readonly payloadLine: PayloadLine;
  /** These three learn of a message that fails. */
  readonly requests: Requests;
  readonly directory: DirectoryClient;
  readonly losses: Losses;
  /** Whether the assured publish with this key stays pending after this error. See failover.ts. */
  isFailingOver(key: AckKey, error: FlowbusError): boolean;
}

interface Waiting extends Outgoing {
  readonly body: Body;
  readonly queue: Queue;
  readonly began: number;
  readonly form: Promise<Form | null>;
  readonly upload: Upload;
  /** Fires when the message is given up. */
  readonly stop: AbortController;
  /** An older last value of the topic, which no priority may pass. */
  olderValue: Waiting | undefined;
  /** Resolves when the upload has begun, if the message needs one. */
  begun: Promise<void> | undefined;
  /** The key of the request or assured publish in `Requests`. Null for a live message. */
  key: AckKey | null;
  /** Until then, work on the message counts as progress (monotonic ms). */
  workingUntil: number;
  timer: ReturnType<typeof setTimeout> | undefined;
}

class Queue {
  readonly messages = new Set<Waiting>();
  /** Uploads begin in the order of their messages. So no later one takes the room of an earlier one. */
  readonly beginnings = new Semaphore(1);
}

export class LargeMessages {
  /** The memory of the waiting messages. */
  bytes = 0;
  readonly #parts: Parts;
  readonly #queues = new Map<string, Queue>();
  /** Oldest first. */
  readonly #all = new Set<Waiting>();
  /** The newest waiting last value of each topic. */
  readonly #values = new Map<string, Waiting>();
  /** How many messages wait on each topic. */
  readonly #counts = new Map<string, number>();

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /** Beyond this many waiting bytes, BUFFER_FULL is thrown. */
  get limit(): number {
    const { outbox, payloadLine } = this.#parts;
    return outbox.room.maxBuffered + MAX_LARGEST * payloadLine.maxMessage;
  }

  /** Publishers should wait. */
  get isFull(): boolean {
    return this.bytes > this.#parts.outbox.room.maxBuffered / 2;
  }

  /** Called when the broker's maxPayload or the number of queues has changed. */
  setPlainSize(): void {
    const { outbox, payloadLine } = this.#parts;
    outbox.plainSize = this.#queues.size > 0 ? 0 : payloadLine.maxPayload - DELIVERY_MARGIN;
  }

  /** See `OutboxListener.divert`. Throws PAYLOAD_TOO_LARGE, BUFFER_FULL or BAD_OPTION. */
  divert(message: Outgoing, takeBody: () => Body): boolean | null {
    const { outbox } = this.#parts;
    if (!outbox.isWritingDiverted && this.#takes(message)) return this.#add(message, takeBody());
    const { flags, size, room } = message;
    if (size <= room) return null;
    const why = isValue(flags) ? ' A last value must fit into one frame.' : '';
    throw new FlowbusError(
      'PAYLOAD_TOO_LARGE',
      `The payload has ${size} bytes, but with this topic and these options at most ${room} fit into maxPayload (${outbox.queues.maxPayload}).${why}`,
    );
  }

  #takes(message: Outgoing): boolean {
    const { topic, flags, size, room } = message;
    const isPacked = this.#isPacked(message);
    if (size > this.#roomOf(message)) {
      checkSize(this.#parts.payloadLine, size);
      return true;
    }
    if (size > room) return false;
    if (isPacked || !this.#counts.has(topic)) return isPacked;
    return this.#queues.has(nameOf(message)) || (isValue(flags) && this.#values.has(topic));
  }

  #add(outgoing: Outgoing, body: Body): boolean {
    const { requests, payloadLine, outbox } = this.#parts;
    const { topic, lane, flags, size } = outgoing;
    if (this.bytes + size + OVERHEAD > this.limit)
      throw new FlowbusError(
        'BUFFER_FULL',
        `${this.bytes} bytes of large messages wait to be sent. When publish() returns false, await drained() before the next. If many are sent at once, raise maxBuffered.`,
      );
    const name = nameOf(outgoing);
    const queue = this.#queues.get(name) ?? new Queue();
    const isPacked = this.#isPacked(outgoing);
    const began = performance.now();
    const message: Waiting = {
      ...outgoing,
      extensions: copyOf(outgoing.extensions),
      body,
      queue,
      began,
      form: formOf(body, this.#roomOf(outgoing), isPacked),
      upload: new Upload(payloadLine, lane, isReply(outgoing)),
      stop: new AbortController(),
      olderValue: isValue(flags) ? this.#values.get(topic) : undefined,
      begun: undefined,
      key: null,
      workingUntil: isPacked ? began + WORKING : 0,
      timer: undefined,
    };
    message.key = requests.noteUnwritten(
      message.extensions,
      (flags & Flag.assured) !== 0,
      this.#asUnwritten(message),
    );
    if (isValue(flags)) this.#values.set(topic, message);
    queue.messages.add(message);
    this.#all.add(message);
    this.#counts.set(topic, (this.#counts.get(topic) ?? 0) + 1);
    this.bytes += size + OVERHEAD;
    this.#watch(message, POOL_PATIENCE);
    this.#beginUpload(message);
    if (!this.#queues.has(name)) void this.#run(name, queue);
    outbox.room.press(this, this.isFull);
    return !this.isFull;
  }

  /** Resolves when publishers may go on. With a topic, that is also when none of its messages waits here. */
  drained(topic?: string): Promise<void> {
    return this.#waitWhile(() => this.isFull && (topic === undefined || this.#counts.has(topic)));
  }

  /** Resolves when the messages that wait now have reached the outbox, or have failed. */
  sent(isWanted: () => boolean = () => true): Promise<void> {
    const now = performance.now();
    return this.#waitWhile(() => isWanted() && this.#all.size > 0 && firstOf(this.#all).began <= now);
  }

  /** The agent has ended. Returns the number of live messages that are lost. */
  end(): number {
    const lost = [...this.#all].filter(({ key }) => key === null).length;
    for (const message of this.#all) this.#giveUp(message);
    return lost;
  }

  async #waitWhile(holds: () => boolean): Promise<void> {
    const { line, outbox } = this.#parts;
    if (!holds()) return;
    await outbox.room.stallDuring(line.waitWhile(holds));
    line.checkOpen();
  }

  #isPacked({ extensions, size }: Outgoing): boolean {
    return compressOf(extensions) && size > STAND_IN_SIZE && this.#parts.payloadLine.maxMessage > 0;
  }

  /** A payload beyond this size goes in parts. Infinity if this message cannot go in parts. */
  #roomOf({ flags, room }: Outgoing): number {
    const left = (flags & Flag.assured) === 0 ? room : room - DELIVERY_MARGIN;
    const canSplit = !isValue(flags) && left >= LEAST_ROOM && this.#parts.payloadLine.maxMessage > 0;
    return canSplit ? left : Number.POSITIVE_INFINITY;
  }

  #beginUpload(message: Waiting): void {
    const { queue, upload, stop } = message;
    message.begun = queue.beginnings.run(async () => {
      const form = await message.form;
      message.workingUntil = Math.min(message.workingUntil, performance.now() + MOVING);
      if (form?.isInParts && !stop.signal.aborted) upload.begin(form);
    });
  }

  async #run(name: string, queue: Queue): Promise<void> {
    this.#queues.set(name, queue);
    this.setPlainSize();
    for (const message of queue.messages) {
      await unlessAborted(this.#send(message), message.stop.signal).catch((error) =>
        this.#fail(message, asFlowbusError(error)),
      );
    }
    this.#queues.delete(name);
    this.setPlainSize();
  }

  async #send(message: Waiting): Promise<void> {
    const { topic, extensions, body, olderValue } = message;
    const form = await message.form;
    message.olderValue = undefined;
    if (olderValue !== undefined) await this.#waitWhile(() => this.#all.has(olderValue));
    if (!form?.isInParts) await this.#outboxDrained(message);
    if (form === null) return this.#write(message, new EncodedPayload(body.data, body.encoding), {});
    const signature = this.#parts.outbox.writer.signatureOf(topic, extensions, body);
    const standIn = standInValue(
      form.isInParts ? { ...form, address: await this.#share(message) } : { ...form, packed: form.bytes },
    );
    return this.#write(message, new EncodedPayload(noticeOf(form), Encoding.json), { standIn, signature });
  }

  async #share(message: Waiting): Promise<string> {
    const { topic, lane, flags, extensions, upload, queue, stop } = message;
    const audience = {
      topic,
      lane,
      assured: (flags & Flag.assured) !== 0,
      delayed: extensions.delay !== undefined,
    };
    for (let isFailingOver = false; ;) {
      try {
        await message.begun;
        const address = await upload.address;
        // Readers have a minute from the share on, so the stand-in must not wait long after it.
        await this.#outboxDrained(message);
        // Repeats in a failover are no progress, or the publish would never time out.
        message.workingUntil = isFailingOver ? 0 : performance.now() + WORKING;
        await this.#parts.payloadLine.share(address, audience, stop.signal);
        return address;
      } catch (error) {
        if (stop.signal.aborted) throw error;
        isFailingOver = audience.assured && this.#parts.isFailingOver(message.key!, asFlowbusError(error));
        if (isFailingOver) {
          await sleep(crowdPause(this.#parts.requests.size));
          continue;
        }
        if (!upload.isLostBy(error)) throw error;
        // Later messages begin again too. They could hold the room that this one needs.
        for (const one of queue.messages) {
          one.upload.cancel();
          this.#beginUpload(one);
        }
      }
    }
  }

  async #outboxDrained({ topic, lane, extensions }: Waiting): Promise<void> {
    const { outbox, topics } = this.#parts;
    if (!passesHolds(lane, extensions.correlation !== undefined)) await outbox.drained(topics.get(topic));
  }

  async #write(message: Waiting, payload: EncodedPayload, more: OutgoingExtensions): Promise<void> {
    const { requests } = this.#parts;
    const { extensions, began, key, stop } = message;
    while (!stop.signal.aborted) {
      const left = extensions.ttl === undefined ? undefined : leftOf(extensions.ttl, began);
      if (left === 0) return this.#giveUp(message);
      const ttl = left && Math.max(left, (extensions.delay ?? 0) + 1);
      const isRequest = key !== null && (message.flags & Flag.assured) === 0;
      const replyTo = isRequest ? this.#parts.line.replyAddress : extensions.replyTo;
      try {
        this.#toOutbox(message, payload, { ...extensions, ...more, ttl, replyTo });
        if (key !== null) requests.noteWritten(key);
        message.workingUntil = performance.now() + MOVING;
        return this.#remove(message);
      } catch (error) {
        if (asFlowbusError(error).code !== 'BUFFER_FULL') throw error;
      }
      await sleep(OUTBOX_POLL);
    }
  }

  #toOutbox({ topic, lane, flags }: Waiting, payload: EncodedPayload, extensions: WriteOptions): void {
    const { outbox, topics } = this.#parts;
    outbox.writeDiverted(topics.get(topic), payload, lane, flags, extensions);
  }

  /** Ends the wait of a message when its ttl is over, or when the pool has stayed full. */
  #watch(message: Waiting, wait: number): void {
    const { began, extensions } = message;
    const expiry = began + (extensions.ttl ?? Number.POSITIVE_INFINITY);
    const look = (): void => {
      const now = performance.now();
      const poolFull = this.#poolFull(message);
      const idle = Math.min(now - began, this.#parts.payloadLine.idleFor(message.lane));
      if (poolFull !== null && (now >= expiry || idle >= POOL_PATIENCE)) this.#fail(message, poolFull);
      else if (now >= expiry) this.#giveUp(message);
      else this.#watch(message, POOL_POLL);
    };
    message.timer = setTimeout(look, Math.min(wait, Math.max(1, expiry - performance.now())));
  }

  #poolFull({ queue }: Waiting): FlowbusError | null {
    return firstOf(queue.messages).upload.poolFull;
  }

  #asUnwritten(message: Waiting): Unwritten {
    const { payloadLine, topics } = this.#parts;
    const all = this.#all;
    return {
      get isHeld() {
        const now = performance.now();
        if (topics.get(message.topic).isHeld || now < message.workingUntil) return true;
        if (!all.has(message)) return false;
        return (
          now < firstOf(message.queue.messages).workingUntil || payloadLine.idleFor(message.lane) < MOVING
        );
      },
      giveUp: (error) => {
        const poolFull = error.code === 'TIMEOUT' && all.has(message) ? this.#poolFull(message) : null;
        this.#giveUp(message);
        return poolFull ?? error;
      },
    };
  }

  /** Reports the error like the broker's refusal of a small message. */
  #fail(message: Waiting, cause: FlowbusError): void {
    if (!this.#all.has(message)) return;
    const { requests, losses, directory } = this.#parts;
    const { topic, key, extensions } = message;
    const error = new FlowbusError(cause.code, `${cause.message} (topic ${topic})`);
    this.#giveUp(message);
    directory.refused(topic, error.code);
    if (key !== null) {
      requests.failUnwritten(key, error);
      return;
    }
    if (isReply(message)) {
      try {
        const headers = { [ERROR_HEADER]: cause.message };
        this.#toOutbox(message, NOTHING, { correlation: extensions.correlation, headers });
      } catch {
        // The asker then waits for its timeout.
      }
    }
    losses.refused(error);
    this.#parts.line.report(error);
  }

  #giveUp(message: Waiting): void {
    if (!this.#all.has(message)) return;
    this.#remove(message);
    message.workingUntil = 0;
    message.stop.abort();
    message.upload.cancel();
  }

  #remove(message: Waiting): void {
    const { topic } = message;
    const count = this.#counts.get(topic)! - 1;
    if (count > 0) this.#counts.set(topic, count);
    else this.#counts.delete(topic);
    if (this.#values.get(topic) === message) this.#values.delete(topic);
    message.queue.messages.delete(message);
    this.#all.delete(message);
    this.bytes -= message.size + OVERHEAD;
    clearTimeout(message.timer);
    this.#parts.outbox.room.press(this, this.isFull);
  }
}

const NOTHING = new EncodedPayload(new Uint8Array(0), Encoding.text);

/** Messages with the same name keep their order. Replies to different requests need none. */
function nameOf(message: Outgoing): string {
  const { topic, lane, extensions } = message;
  return `${lane} ${isReply(message) ? toHex(extensions.correlation!) : ''} ${topic}`;
}

function isReply({ topic, extensions }: Outgoing): boolean {
  return extensions.correlation !== undefined && topic.startsWith(REPLY_PREFIX);
}

function isValue(flags: number): boolean {
  return (flags & Flag.retain) !== 0;
}

function firstOf(messages: Set<Waiting>): Waiting {
  return messages.values().next().value!;
}
