/**
 * A finished task on its way to the archive's thread, or to another node. A batch is a run of such rows:
 *
 *   0 bytes of the record (u32) · 4 bytes of the messages (u32) · 8 bytes of the parts (u32) · 12 it was read (u8)
 *   13 the record, see `bytesOfRecord` · the frames of its messages · the frames of the parts of its large payloads
 */

import { hash } from 'node:crypto';
import { packRecord, unpackRecord } from '../../../lib/wire/compact-record.js';
import { patternIn, patternOf } from '../../../lib/wire/error-pattern.js';
import { OFFSET_TOTAL, readU32 } from '../../../lib/wire/frame.js';
import { Packer, Unpacker } from '../../../lib/wire/packing.js';
import { briefBytes } from '../../../lib/wire/slab.js';
import { secretOf } from '../../../lib/wire/stand-in.js';
import type { TaskFilter, TaskRecord } from '../../../lib/wire/task.js';
import { ownerOf } from '../../../lib/wire/task.js';
import { MarkForm } from '../../../lib/wire/task-mark.js';
import { readUtf8, utf8 } from '../../../lib/wire/text.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { claimOf } from '../mailboxes/kept-payloads.js';
import { inPartsOf } from '../mailboxes/part-frames.js';
import { type Frame, formOf, type Head, readMark } from '../marks/mark.js';
import type { RemovedTurn } from './removed-turns.js';

const HEADER = 13;
/** About the bytes of a row's other columns and of its index entries. Stored sizes include it, so it must not change. */
const ROW_OVERHEAD = 400;
const BYTES_PER_STRIDE = 2 * 1024 * 1024;

/** A deletion is stored as a row of this mailbox, so it is copied and expires like a task. */
export const TOMBSTONES = '';
/** The tombstone with this start of an address stands for all tasks of a removed mailbox. */
export const ALL_TASKS = `${'0'.repeat(20)}@`;

/** Up to 0.5.0, an id made a new task after `taskAge`, so an address is not unique. A retry gives the same task more events. */
export type Version = Pick<TaskRecord, 'address' | 'createdAt' | 'steps'>;

export interface Row<Frames = readonly Uint8Array[]> {
  /** See `bytesOfRecord`. */
  readonly record: Uint8Array;
  readonly isRead: boolean;
  readonly messages: Frames;
  readonly parts: Frames;
}

/** A row whose frames are still in its mailbox. */
export interface JournaledRow extends Row {
  /** The offsets of its messages, and then those of its parts. */
  readonly offsets: readonly number[];
}

const packer = new Packer();
const unpacker = new Unpacker();

/** Begins with the byte of `MarkForm.whole`. Releases before 0.3.0 wrote JSON, which tombstones still are. */
export function bytesOfRecord(record: TaskRecord): Uint8Array {
  const out = packer.reset();
  out.byte(MarkForm.whole);
  packRecord(out, record);
  const bytes = briefBytes(out.at);
  bytes.set(out.packed);
  return bytes;
}

export function recordOfBytes(b: Uint8Array): TaskRecord {
  if (b[0] === MarkForm.whole) return unpackRecord(unpacker.open(b, 1, b.length));
  return JSON.parse(readUtf8(b, 0, b.length));
}

export interface Deleted extends Version {
  readonly turn?: RemovedTurn | undefined;
}

/** It keeps nothing that a user has written. */
export function tombstoneOf({ address, createdAt, steps, turn }: Deleted, endedAt: number): Row {
  const blank = { to: TOMBSTONES, id: '', asker: '', state: 'done', worker: null, parent: null };
  const record = utf8(JSON.stringify({ address, createdAt, steps, turn, endedAt, ...blank }));
  return { record, isRead: false, messages: [], parts: [] };
}

/** The first eleven digits. `parseInt` would take ten times as long. */
export function keyOf(address: string): number {
  let key = 0;
  for (let i = 0; i < 11; i++) {
    const code = address.charCodeAt(i);
    key = 16 * key + (code & 15) + 9 * (code >> 6);
  }
  return key;
}

export const ERROR_TAG = '$error=';

/** The tags of one group sort as their orders do. */
export function orderTagOf(group: string, order: number): string {
  return `$replace=${group} ${String(order).padStart(16, '0')}`;
}

/** Begins the name of a group for those of its tasks that have no `order`, and so count by their arrival. */
export const BY_ARRIVAL = '@';

/** The group in which the tasks of a conversation sort by the `since` of their hosts. Null without a conversation. */
export function hostGroupOf(task: TaskRecord): string | null {
  if (task.conversation === null) return null;
  const names = JSON.stringify([task.to, ownerOf(task), task.tenant, task.conversation]);
  return `^${hash('sha256', names, 'hex').slice(0, 32)}`;
}

/** Another release may have made another pattern of the same error, and no tag for an arrival. */
export function differsByRelease(tag: string): boolean {
  return tag.startsWith(ERROR_TAG) || tag.startsWith(`$replace=${BY_ARRIVAL}`);
}

export function parentTagOf(address: string): string {
  return `$parent=${address}`;
}

/** The values of a record or a filter that have an index. No label's name begins with `$`. */
export function tagsOf(of: TaskRecord | TaskFilter): string[] {
  const { parent, conversation, tenant, labels, error } = of;
  const tags = labels ? Object.entries(labels).map((label) => label.join('=')) : [];
  if (tenant) tags.push(`$tenant=${tenant}`);
  const pattern = typeof error === 'string' ? patternIn(error) : error && patternOf(error.message);
  if (pattern != null) tags.push(ERROR_TAG + pattern);
  if ('replace' in of && of.replace !== undefined) {
    const { group, order } = of.replace;
    tags.push(order === undefined ? orderTagOf(BY_ARRIVAL + group, of.createdAt) : orderTagOf(group, order));
  }
  if ('sticky' in of && of.sticky !== undefined && of.sticky.status === undefined && conversation)
    tags.push(orderTagOf(hostGroupOf(of)!, of.sticky.since));
  if (conversation) tags.unshift(`$conversation=${conversation}`);
  if (parent) tags.unshift(parentTagOf(parent));
  return tags;
}

function lengthOf(frames: readonly Uint8Array[]): number {
  return frames.reduce((sum, { length }) => sum + length, 0);
}

export function sizeOf({ record, messages, parts }: Row): number {
  return HEADER + record.length + lengthOf(messages) + lengthOf(parts);
}

/** The column `size`. */
export function storedSizeOf({ record, messages, parts }: Row<Uint8Array>): number {
  return ROW_OVERHEAD + record.length + messages.length + parts.length;
}

/** The column `claim` of the parts of these messages, by their secret. */
export function claimsIn(messages: Uint8Array): Map<string, string> {
  const claims = new Map<string, string>();
  for (const frame of framesIn(messages)) {
    const standIn = inPartsOf(frame);
    if (standIn !== null)
      claims.set(
        secretOf(standIn.address),
        JSON.stringify(claimOf({ ...frame, from: '', topic: '' }, standIn)),
      );
  }
  return claims;
}

/** The batch has its own memory, which can move to a thread. */
export function* encodeRows(rows: readonly Row[]): Strides<Uint8Array> {
  const batch = Buffer.allocUnsafeSlow(rows.reduce((sum, row) => sum + sizeOf(row), 0));
  let at = 0;
  let pauseAt = BYTES_PER_STRIDE;
  for (const { record, isRead, messages, parts } of rows) {
    const { length } = record;
    batch.set(record, at + HEADER);
    batch.writeUInt32LE(length, at);
    batch.writeUInt32LE(lengthOf(messages), at + 4);
    batch.writeUInt32LE(lengthOf(parts), at + 8);
    batch[at + 12] = Number(isRead);
    at += HEADER + length;
    for (const frame of parts.length === 0 ? messages : [...messages, ...parts]) {
      batch.set(frame, at);
      at += frame.length;
      if (at < pauseAt) continue;
      pauseAt = at + BYTES_PER_STRIDE;
      yield LONG_STRIDE;
    }
  }
  return batch;
}

export function* decodeRows({ buffer, byteOffset, length }: Uint8Array): Generator<Row<Uint8Array>> {
  const batch = Buffer.from(buffer, byteOffset, length);
  for (let at = 0; at < length;) {
    const messagesAt = at + HEADER + batch.readUInt32LE(at);
    const partsAt = messagesAt + batch.readUInt32LE(at + 4);
    const end = partsAt + batch.readUInt32LE(at + 8);
    yield {
      record: batch.subarray(at + HEADER, messagesAt),
      isRead: batch[at + 12] === 1,
      messages: batch.subarray(messagesAt, partsAt),
      parts: batch.subarray(partsAt, end),
    };
    at = end;
  }
}

/** Ends early at a damaged length. */
export function* framesIn(bytes: Uint8Array): Generator<Frame> {
  for (let start = 0; start < bytes.length;) {
    const end = start + readU32(bytes, start + OFFSET_TOTAL);
    if (end <= start || end > bytes.length) return;
    yield { bytes, start, end };
    start = end;
  }
}

/** The head that completes the brief marks among the messages of a row. */
export function headOfRow(record: TaskRecord, messages: Uint8Array): Head {
  const whole = [...framesIn(messages)].findLast((frame) => formOf(frame) !== MarkForm.brief);
  return (whole && readMark(whole)) ?? { task: record };
}

export function viewOf({ bytes, start, end }: Frame): Uint8Array {
  return new Uint8Array(bytes.buffer, bytes.byteOffset + start, end - start);
}
