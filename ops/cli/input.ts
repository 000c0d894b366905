/** Payloads from arguments, files and standard input. */

import { isUtf8 } from 'node:buffer';
import { createReadStream } from 'node:fs';
import { EncodedPayload } from '../../lib/client/payload.js';
import { describe, FlowbusError } from '../../lib/errors.js';
import { Encoding } from '../../lib/wire/frame.js';
import { LARGEST_MESSAGE } from '../../lib/wire/stand-in.js';
import { textOfFile } from '../../lib/wire/text.js';
import { plainText } from '../../lib/wire/windows-text.js';
import { oneLineJson } from './text.js';

/** This bounds the input of a command that does not know the `maxMessage` of its broker yet. */
export const MAX_INPUT = LARGEST_MESSAGE;

const LINE_FEED = 0x0a;
const CARRIAGE_RETURN = 0x0d;
const SPACE = 0x20;

function tooLarge(what: string, most: number): FlowbusError {
  return new FlowbusError('PAYLOAD_TOO_LARGE', `${what} is longer than ${most} bytes`);
}

/**
 * Yields the lines of a stream. Blank lines are left out, unless the encoding is `text` or `bytes` and more follows.
 * `echo | flowbus pub` publishes one empty message. Throws PAYLOAD_TOO_LARGE with the line's number, or BAD_OPTION.
 */
export async function* readLines(
  stream: AsyncIterable<Uint8Array>,
  choice: EncodingChoice = 'auto',
  most = MAX_INPUT,
): AsyncGenerator<Uint8Array> {
  let empty = 0;
  let hasText = false;
  const keepsBlanks = choice === 'text' || choice === 'bytes';
  for await (const line of splitLines(stream, most)) {
    if (keepsBlanks ? line.length === 0 : isBlank(line)) {
      empty++;
      continue;
    }
    if (!hasText && choice !== 'bytes' && !canSplit(line))
      throw new FlowbusError(
        'BAD_OPTION',
        'standard input is UTF-16, which cannot be read line by line; save it as UTF-8, or add --whole',
      );
    for (; keepsBlanks && empty > 0; empty--) yield new Uint8Array(0);
    hasText = true;
    yield line;
  }
  if (!hasText && empty > 0) yield new Uint8Array(0);
}

/** The first line of a file may have only its byte order mark. */
function isBlank(line: Uint8Array): boolean {
  return !line.some((byte) => byte > SPACE && byte < 0x80) && Buffer.from(line).toString().trim() === '';
}

/** Lines are cut at a single byte, which garbles UTF-16. The first line shows whether the text is UTF-8. */
function canSplit(firstLine: Uint8Array): boolean {
  return textOfFile(firstLine).trim() === Buffer.from(firstLine).toString().trim();
}

/** Lines end with LF or CRLF. */
async function* splitLines(stream: AsyncIterable<Uint8Array>, most: number): AsyncGenerator<Uint8Array> {
  // The pieces of an unfinished line are joined once, at its end.
  const pieces: Uint8Array[] = [];
  let size = 0;
  let number = 1;
  const tooLong = (): FlowbusError => tooLarge(`line ${number} of standard input`, most);
  for await (const chunk of stream) {
    let start = 0;
    for (let end = chunk.indexOf(LINE_FEED); end >= 0; end = chunk.indexOf(LINE_FEED, start)) {
      const last = chunk.subarray(start, end);
      const bytes = size === 0 ? last : Buffer.concat([...pieces.splice(0), last]);
      const line = bytes.at(-1) === CARRIAGE_RETURN ? bytes.subarray(0, -1) : bytes;
      if (line.length > most) throw tooLong();
      yield line;
      size = 0;
      number++;
      start = end + 1;
    }
    if (start < chunk.length) pieces.push(chunk.subarray(start));
    size += chunk.length - start;
    // Allow one more byte for a carriage return whose line feed has not arrived yet.
    if (size > most + 1) throw tooLong();
  }
  if (size > most) throw tooLong();
  if (size > 0) yield Buffer.concat(pieces);
}

/** Reads a whole stream. Throws PAYLOAD_TOO_LARGE beyond `most` bytes. */
export async function readWhole(
  stream: AsyncIterable<Uint8Array>,
  most = MAX_INPUT,
  name = 'standard input',
): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of stream) {
    size += chunk.length;
    if (size > most) throw tooLarge(name, most);
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}

/** Reads the file of `--file`. Throws PAYLOAD_TOO_LARGE, or BAD_OPTION if it cannot be read or there is an `argument`. */
export async function readPayloadFile(file: string, argument: string | undefined): Promise<Uint8Array> {
  if (argument !== undefined) throw new FlowbusError('BAD_OPTION', '--file takes the place of the payload');
  return readWhole(createReadStream(file), MAX_INPUT, file).catch((error: unknown) => {
    throw error instanceof FlowbusError
      ? error
      : new FlowbusError('BAD_OPTION', `--file: ${describe(error)}`);
  });
}

/** Reads standard input only for "-". A command without a payload must not swallow a script's own input. */
export async function givenPayload(
  argument: string | undefined,
  file: string | undefined,
): Promise<Uint8Array> {
  if (file !== undefined) return readPayloadFile(file, argument);
  return argument === '-' ? readWhole(process.stdin) : Buffer.from(argument ?? '', 'utf8');
}

export const ENCODINGS = ['auto', 'text', 'json', 'bytes'] as const;
export type EncodingChoice = (typeof ENCODINGS)[number];

/**
 * Labels the bytes with an encoding. With `auto`, a JSON object or array is JSON, other UTF-8 is text, and
 * the rest is bytes. The bytes stay unchanged, except that text saved by a Windows program becomes plain
 * UTF-8. Throws BAD_OPTION if the bytes do not fit the chosen encoding.
 */
export function encodeInput(given: Uint8Array, choice: EncodingChoice): EncodedPayload {
  if (choice === 'bytes') return new EncodedPayload(given, Encoding.bytes);
  const bytes = plainText(given);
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

/** A handler compares an answer with a word. So a single line loses the line break that `echo` or an editor has added. */
export function withoutLineEnd(payload: EncodedPayload): EncodedPayload {
  const { bytes, encoding } = payload;
  const end = bytes.indexOf(LINE_FEED);
  if (encoding !== Encoding.text || end < 0 || end < bytes.length - 1) return payload;
  return new EncodedPayload(bytes.subarray(0, bytes[end - 1] === CARRIAGE_RETURN ? -2 : -1), encoding);
}

/** Throws BAD_OPTION if the file is not what its name says. */
export function encodeJsonFile(name: string, bytes: Uint8Array): EncodedPayload {
  try {
    return encodeInput(bytes, 'json');
  } catch {
    throw new FlowbusError('BAD_OPTION', `${name} is not JSON; correct it, or add --encoding text`);
  }
}

function isJson(text: string, choice: EncodingChoice): boolean {
  return (choice === 'json' || /^\s*[{[]/.test(text)) && oneLineJson(text) !== undefined;
}
