/** Writes the binary event streams of AWS, for the cases in bedrock-streams.json. */
import { crc32 } from 'node:zlib';

export const AWS_EVENTS = { 'content-type': 'application/vnd.amazon.eventstream' };

const word = (value: number): Buffer => Buffer.from(Uint32Array.of(value).buffer).reverse() as Buffer;
const checked = (...parts: Buffer[]): Buffer => Buffer.concat([...parts, word(crc32(Buffer.concat(parts)))]);
const header = (name: string, ...value: number[]): Buffer =>
  Buffer.of(name.length, ...Buffer.from(name), ...value);
const text = (name: string, value: string): Buffer => header(name, 7, 0, value.length, ...Buffer.from(value));

/** Takes the type of an event, and its content. */
export function awsMessage([type, content]: unknown[]): Buffer {
  const kind = String(type).endsWith('Exception') ? 'exception' : 'event';
  const headers = Buffer.concat([
    header('a number', 4, 0, 0, 0, 7),
    text(`:${kind}-type`, String(type)),
    text(':message-type', kind),
  ]);
  const json = Buffer.from(JSON.stringify(content));
  const payload = type === 'chunk' ? Buffer.from(JSON.stringify({ bytes: json.toString('base64') })) : json;
  return checked(checked(word(16 + headers.length + payload.length), word(headers.length)), headers, payload);
}
