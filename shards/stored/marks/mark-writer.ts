/** Builds the frames of a task's messages. A frame is valid until its writer builds the next one. */
import { Seeds, sealFrame } from '../../../lib/wire/checksum.js';
import { EXTENSION_PREFIX, endOfExtension } from '../../../lib/wire/extensions.js';
import {
  type Encoding,
  Flag,
  FrameType,
  HEADER_SIZE,
  OFFSET_TOTAL,
  writeHeader,
  writeU32,
} from '../../../lib/wire/frame.js';
import {
  extensionFlags,
  extensionsSize,
  type OutgoingExtensions,
  writeExtensions,
  writePrefix,
} from '../../../lib/wire/outgoing-extensions.js';
import { Packer } from '../../../lib/wire/packing.js';
import { topicOfTarget } from '../../../lib/wire/task.js';
import { findMark, MarkForm, TASK_EXTENSION } from '../../../lib/wire/task-mark.js';
import { utf8 } from '../../../lib/wire/text.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { type Frame, formOf, type Head, type Mark, packMark, readMark, withRecord } from './mark.js';

export interface Content {
  readonly lane: number;
  readonly encoding: Encoding;
  readonly payload: Uint8Array;
  readonly extensions: OutgoingExtensions;
}

export class MarkWriter {
  readonly #out = new Packer();
  readonly #seeds = new Seeds();
  /** The mailbox of the last frame, and its topic. */
  #mailbox = '';
  #topic = '';
  #topicBytes: Uint8Array = new Uint8Array(0);

  /** Throws BAD_OPTION for invalid extensions. */
  write(mark: Mark, form: MarkForm, { lane, encoding, payload, extensions }: Content): Uint8Array {
    const out = this.#out.reset();
    this.#use(mark.task.to);
    out.skip(HEADER_SIZE);
    out.append(this.#topicBytes);
    const extensionsAt = out.skip(extensionsSize(extensions));
    if (out.at > extensionsAt) writeExtensions(out.bytes, extensionsAt, extensions);
    this.#addMark(mark, form);
    out.append(payload);
    writeHeader(
      out.view,
      0,
      FrameType.publish,
      extensionFlags(extensions) | Flag.extensions | Flag.assured,
      lane,
      encoding,
      out.at,
      payload.length,
      Date.now() * 1000,
      0,
      0,
      this.#topicBytes.length,
      0,
    );
    return this.#sealed(mark);
  }

  /** The same message with another mark, which is written whole. */
  rewrite({ bytes, start, end }: Frame, mark: Mark): Uint8Array {
    const out = this.#out.reset();
    const value = findMark(bytes, start, end);
    this.#use(mark.task.to);
    out.appendRange(bytes, start, value - EXTENSION_PREFIX);
    this.#addMark(mark, MarkForm.whole);
    out.appendRange(bytes, endOfExtension(bytes, value), end);
    writeU32(out.bytes, OFFSET_TOTAL, out.at);
    return this.#sealed(mark);
  }

  /** The message with a whole mark. `head` completes a brief one. Null if the mark is damaged, or is JSON. */
  rewriteWhole(frame: Frame, head: Head): Uint8Array | null {
    const stored = formOf(frame);
    const mark = stored === MarkForm.json ? null : readMark(frame, head.task.to);
    if (mark === null) return null;
    return this.rewrite(frame, stored === MarkForm.brief ? withRecord(mark, head) : mark);
  }

  #use(mailbox: string): void {
    if (mailbox === this.#mailbox) return;
    this.#mailbox = mailbox;
    this.#topic = topicOfTarget(mailbox);
    this.#topicBytes = utf8(this.#topic);
  }

  #addMark(mark: Mark, form: MarkForm): void {
    const out = this.#out;
    const prefixAt = out.skip(EXTENSION_PREFIX);
    packMark(out, mark, form);
    writePrefix(out.bytes, prefixAt, TASK_EXTENSION, out.at - prefixAt - EXTENSION_PREFIX);
  }

  #sealed(mark: Mark): Uint8Array {
    const out = this.#out;
    sealFrame(out.bytes, 0, out.at, this.#seeds.of(senderOf(mark), this.#topic));
    return out.packed;
  }
}

/** The job comes from the asker. All other messages of a task come from the bus. */
export function senderOf({ kind, task }: Mark): string {
  return kind === undefined ? task.asker : BUS_NAME;
}
