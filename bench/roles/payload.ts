/** A measured payload holds the time at which it was due, and its number. All other bytes are zero. */

/** The smallest payload: 8 bytes for the time and 4 for the number. */
export const MIN_PAYLOAD = 12;

const NUMBER = 8;

export class Stamp {
  readonly bytes: Uint8Array;
  readonly #view: DataView;

  constructor(size: number) {
    this.bytes = new Uint8Array(size);
    this.#view = new DataView(this.bytes.buffer);
  }

  /** `due` is a time of `now()`. */
  write(due: number, number: number): void {
    this.#view.setFloat64(0, due, true);
    this.#view.setUint32(NUMBER, number, true);
  }
}

export function readDue(payload: Uint8Array): number {
  return new DataView(payload.buffer, payload.byteOffset, MIN_PAYLOAD).getFloat64(0, true);
}

export function readNumber(payload: Uint8Array): number {
  return new DataView(payload.buffer, payload.byteOffset, MIN_PAYLOAD).getUint32(NUMBER, true);
}

const SENTENCE = 'The quick brown fox jumps over a lazy dog. ';

/** A message as an agent sends it. The sender counts `n` up, so no two messages are the same. */
export interface Said {
  n: number;
  role: string;
  content: string;
}

/** An object of about `size` bytes as JSON. */
export function saidOf(size: number): Said {
  const empty = { n: 0, role: 'assistant', content: '' };
  return { ...empty, content: ''.padEnd(size - JSON.stringify(empty).length, SENTENCE) };
}
