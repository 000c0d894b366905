/**
 * Reads the binary event streams of AWS, in which Bedrock answers. A message has its size, the size of its headers and a
 * checksum, then the headers, the payload and another checksum. The checksums are left to the caller's own client.
 */
import { fromBase64 } from '../../../wire/text.js';
import { joined } from '../../payloads/packing.js';
import { type Json, parseJson } from './json.js';

const PRELUDE = 12;
const CHECKSUM = 4;
/** AWS allows 24 MiB for the payload, and 128 KiB for the headers. */
const MAX_MESSAGE = 25 * 1024 * 1024;
/** The bytes of a header's value, by its type. Bytes and texts, the types 6 and 7, begin with their size. */
const VALUE_SIZES = [0, 0, 1, 2, 4, 8, null, null, 8, 16];

const decoder = new TextDecoder();
const viewOf = (bytes: Uint8Array): DataView => new DataView(bytes.buffer, bytes.byteOffset, bytes.length);

export class AwsEvents {
  /** The stream has turned out to have another format, so no further event comes. */
  hasGivenUp = false;
  /** The start of the next message. */
  #parts: Uint8Array[] = [];
  #size = 0;
  #needed = PRELUDE;

  /** Yields each message that `chunk` completes. */
  *read(chunk: Uint8Array): Generator<{ event: Json; bytes: Uint8Array }> {
    if (this.hasGivenUp) return;
    this.#parts.push(chunk);
    this.#size += chunk.length;
    if (this.#size < this.#needed) return;
    let rest = joined(this.#parts);
    for (this.#needed = PRELUDE; rest.length >= PRELUDE; this.#needed = PRELUDE) {
      const [size, headersEnd] = [viewOf(rest).getUint32(0), PRELUDE + viewOf(rest).getUint32(4)];
      this.hasGivenUp = size > MAX_MESSAGE || size < headersEnd + CHECKSUM;
      this.#needed = size;
      if (this.hasGivenUp || rest.length < size) break;
      const payload = parseJson(decoder.decode(rest.subarray(headersEnd, size - CHECKSUM)));
      yield {
        event: eventOf(headersOf(rest.subarray(PRELUDE, headersEnd)), payload),
        bytes: rest.slice(0, size),
      };
      rest = rest.subarray(size);
    }
    [this.#parts, this.#size] = [[rest], rest.length];
  }
}

function headersOf(bytes: Uint8Array): Map<string, string> {
  const headers = new Map<string, string>();
  for (let at = 0; at < bytes.length;) {
    const typeAt = at + 1 + bytes[at];
    const fixed = VALUE_SIZES[bytes[typeAt]];
    if (fixed === undefined) break;
    const start = typeAt + (fixed === null ? 3 : 1);
    const end = start + (fixed ?? (bytes[typeAt + 1] << 8) | bytes[typeAt + 2]);
    headers.set(decoder.decode(bytes.subarray(at + 1, typeAt)), decoder.decode(bytes.subarray(start, end)));
    at = end;
  }
  return headers;
}

/** An event of Converse gets its type as its only field, as Amazon's own models have it. A chunk holds the model's event. */
function eventOf(headers: Map<string, string>, payload: Json): Json {
  const failure = headers.get(':exception-type') ?? headers.get(':error-code');
  if (failure)
    return { error: { type: failure, message: payload?.message ?? headers.get(':error-message') } };
  const type = headers.get(':event-type') ?? '';
  if (type !== 'chunk') return { [type]: payload };
  return (
    typeof payload?.bytes === 'string' && parseJson(decoder.decode(fromBase64(payload.bytes) ?? undefined))
  );
}
