/** Payloads from arguments and standard input. */
import { isUtf8 } from 'node:buffer';
import { EncodedPayload } from '../../lib/client/payload.js';
import { FlowbusError } from '../../lib/errors.js';
import { DEFAULT_MAX_PAYLOAD, Encoding } from '../../lib/wire/frame.js';
import { textOfFile, utf16Of, withoutBom } from '../../lib/wire/text.js';
import { oneLineJson } from './text.js';

/** No broker accepts a larger payload, so longer input need not be buffered. */
export const MAX_INPUT = DEFAULT_MAX_PAYLOAD;

const LINE_FEED = 0x0a;
const CARRIAGE_RETURN = 0x0d;

function tooLarge(what: string): FlowbusError {
  return new FlowbusError('PAYLOAD_TOO_LARGE', `${what} is longer than ${MAX_INPUT} bytes`);
}

/**
 * Yields the lines of a text in UTF-8 or UTF-16. Empty lines at the end are ignored, unless there are no
 * others: `echo | flowbus pub` publishes one empty message. Throws PAYLOAD_TOO_LARGE with the line's number.
 */
export async function* readLines(
  stream: AsyncIterable<Uint8Array>,
  choice: EncodingChoice = 'auto',
): AsyncGenerator<Uint8Array> {
  let empty = 0;
  let hasText = false;
  for await (const line of splitLines(choice === 'bytes' ? stream : asUtf8(stream))) {
    if (line.length === 0) {
      empty++;
      continue;
    }
    for (; empty > 0; empty--) yield new Uint8Array(0);
    hasText = true;
    yield line;
  }
  if (!hasText && empty > 0) yield new Uint8Array(0);
}

/** Drops a byte order mark, and turns UTF-16 into UTF-8. */
async function* asUtf8(stream: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  let decoder: TextDecoder | null | undefined;
  for await (const chunk of stream) {
    const isFirst = decoder === undefined;
    const utf16 = utf16Of(chunk);
    if (isFirst) decoder = utf16 && new TextDecoder(utf16);
    if (decoder) yield Buffer.from(decoder.decode(chunk, { stream: true }));
    else yield isFirst ? withoutBom(chunk) : chunk;
  }
}

/** Lines end with LF or CRLF. */
async function* splitLines(stream: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  let rest: Uint8Array = new Uint8Array(0);
  let number = 1;
  for await (const chunk of stream) {
    const bytes = rest.length === 0 ? chunk : Buffer.concat([rest, chunk]);
    let start = 0;
    for (let end = bytes.indexOf(LINE_FEED, rest.length); end >= 0; end = bytes.indexOf(LINE_FEED, start)) {
      const line = bytes.subarray(start, end > start && bytes[end - 1] === CARRIAGE_RETURN ? end - 1 : end);
      if (line.length > MAX_INPUT) throw tooLarge(`line ${number} of standard input`);
      yield line;
      number++;
      start = end + 1;
    }
    rest = bytes.subarray(start);
    // Allow one more byte for a carriage return whose line feed has not arrived yet.
    if (rest.length > MAX_INPUT + 1) throw tooLarge(`line ${number} of standard input`);
  }
  if (rest.length > MAX_INPUT) throw tooLarge(`line ${number} of standard input`);
  if (rest.length > 0) yield rest;
}

/** Reads a whole stream. Throws PAYLOAD_TOO_LARGE. */
export async function readWhole(
  stream: AsyncIterable<Uint8Array>,
  name = 'standard input',
): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of stream) {
    size += chunk.length;
    if (size > MAX_INPUT) throw tooLarge(name);
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}

export const ENCODINGS = ['auto', 'text', 'json', 'bytes'] as const;
export type EncodingChoice = (typeof ENCODINGS)[number];

/**
 * Labels the bytes with an encoding. With `auto`, a JSON object or array is JSON, other UTF-8 is text, and
 * the rest is bytes. The bytes stay unchanged, except that JSON saved by a Windows program becomes plain
 * UTF-8. Throws BAD_OPTION if the bytes do not fit the chosen encoding.
 */
export function encodeInput(bytes: Uint8Array, choice: EncodingChoice): EncodedPayload {
  if (choice === 'bytes') return new EncodedPayload(bytes, Encoding.bytes);
  if (choice !== 'text' && (utf16Of(bytes) !== null || withoutBom(bytes) !== bytes)) {
    const text = textOfFile(bytes);
    if (isJson(text, choice)) return new EncodedPayload(Buffer.from(text), Encoding.json);
  }
  if (!isUtf8(bytes)) {
    if (choice === 'auto') return new EncodedPayload(bytes, Encoding.bytes);
    throw new FlowbusError('BAD_OPTION', `--encoding ${choice}: the payload is not UTF-8`);
  }
  if (choice === 'text') return new EncodedPayload(bytes, Encoding.text);
  const text = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString('utf8');
  if (isJson(text, choice)) return new EncodedPayload(bytes, Encoding.json);
  if (choice === 'json') throw new FlowbusError('BAD_OPTION', '--encoding json: the payload is not JSON');
  return new EncodedPayload(bytes, Encoding.text);
}

function isJson(text: string, choice: EncodingChoice): boolean {
  return (choice === 'json' || /^\s*[{[]/.test(text)) && oneLineJson(text) !== undefined;
}
