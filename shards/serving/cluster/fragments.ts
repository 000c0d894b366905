/**
 * A record for another node may be larger than a frame, so it travels in consecutive fragments, in order with the
 * control frames. The first byte of each fragment says whether another follows.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { copyBytes, HEADER_SIZE } from '../../../lib/wire/frame.js';
import { MAX_RECORD, type RecordKind } from '../../base/links/links.js';
import type { RelayWriter } from './node-messages.js';
import type { RemoteNode } from './remote-node.js';

/** Test only this bit: nodes of 0.5.0 also set the bit with the value 2. */
const HAS_MORE = 1;

/** `src[start, end)` is a whole record, and valid only during the call. */
export type OnRecord = (node: RemoteNode, src: Uint8Array, start: number, end: number) => void;

export class Fragments {
  readonly #kind: RecordKind;
  readonly #out: RelayWriter;
  readonly #room: number;
  readonly #onRecord: OnRecord;
  /** The fragments so far of each node's current record. */
  readonly #partial = new WeakMap<RemoteNode, Uint8Array>();

  constructor(kind: RecordKind, out: RelayWriter, maxPayload: number, onRecord: OnRecord) {
    this.#kind = kind;
    this.#out = out;
    this.#room = maxPayload - HEADER_SIZE - 1;
    this.#onRecord = onRecord;
  }

  send(node: RemoteNode, record: Uint8Array): void {
    const { bytes } = this.#out;
    for (let at = 0; at < record.length; at += this.#room) {
      const size = Math.min(this.#room, record.length - at);
      const frameEnd = HEADER_SIZE + 1 + size;
      bytes[HEADER_SIZE] = at + size < record.length ? HAS_MORE : 0;
      copyBytes(record, at, at + size, bytes, HEADER_SIZE + 1);
      this.#out.seal(this.#kind, 0, frameEnd);
      node.relay(bytes, frameEnd, null);
    }
  }

  /** Handles one fragment from another node. Throws BAD_CONTROL. */
  arrived(node: RemoteNode, src: Uint8Array, start: number, end: number): void {
    const isLast = (src[start] & HAS_MORE) === 0;
    const before = this.#partial.get(node);
    if (isLast && before === undefined) {
      this.#onRecord(node, src, start + 1, end);
      return;
    }
    this.#partial.delete(node);
    const fragment = src.subarray(start + 1, end);
    const record = Buffer.concat(before === undefined ? [fragment] : [before, fragment]);
    if (record.length > MAX_RECORD) throw new FlowbusError('BAD_CONTROL');
    if (isLast) this.#onRecord(node, record, 0, record.length);
    else this.#partial.set(node, record);
  }
}
