/**
 * Values as lines of a file. Each line has the CRC-32 of its JSON in hexadecimal, a tab, and the JSON. A line begins with
 * its line break, so a torn append spoils no later one.
 */
import { crc32 } from 'node:zlib';

export function lineOf(value: object): string {
  const text = JSON.stringify(value);
  return `\n${checksumOf(text)}\t${text}`;
}

/** Null for a torn or damaged line. */
export function valueIn(line: string): unknown {
  const [checksum, text] = line.trimStart().split('\t');
  return text !== undefined && checksum === checksumOf(text) ? JSON.parse(text) : null;
}

function checksumOf(text: string): string {
  return crc32(text).toString(16);
}
