/** SHA-256 of the requests of one conversation. Each repeats the one before, so their common start is hashed once. */
import { utf8 } from '../../../wire/text.js';

const nodeCrypto = globalThis.process?.getBuiltinModule?.('node:crypto');
/** The common start of two texts is found in blocks of so many UTF-16 units. */
const BLOCK = 1024;

export class RequestHasher {
  /** `state` has taken `head`, and `body` up to `end`. */
  #last = { head: '', body: '', end: 0, state: nodeCrypto?.createHash('sha256') };

  async digest(head: string, body: string): Promise<Uint8Array> {
    if (!nodeCrypto) return sha256(head + body);
    const last = this.#last;
    const isShared = (from: number, to: number): boolean =>
      body.slice(from, to) === last.body.slice(from, to);
    const goesOn = head === last.head && isShared(0, last.end);
    const state = goesOn ? last.state! : nodeCrypto.createHash('sha256').update(head);
    const from = goesOn ? last.end : 0;
    let end = from;
    while (end + BLOCK < body.length && isShared(end, end + BLOCK)) end += BLOCK;
    // The halves of a surrogate pair must be encoded together.
    if (end > from && (body.charCodeAt(end - 1) & 0xfc00) === 0xd800) end--;
    this.#last = { head, body, end, state: state.update(body.slice(from, end)) };
    return state.copy().update(body.slice(end)).digest();
  }
}

export async function sha256(data: Uint8Array | string): Promise<Uint8Array> {
  if (nodeCrypto) return nodeCrypto.hash('sha256', data, 'buffer');
  const bytes = typeof data === 'string' ? utf8(data) : data;
  return new Uint8Array(await crypto.subtle.digest('SHA-256', bytes as BufferSource));
}
