/** What somebody on the path can do to the records of version 2. */
import type { TcpProxy } from '../../../integration/broker/proxy.js';

function flipped(record: Buffer, at: number, bit = 1): Buffer {
  const copy = Buffer.from(record);
  copy[at] ^= bit;
  return copy;
}

/** Each leaves the first of three records as it is, and spoils the place of the second. */
export const TAMPERINGS: Record<string, (records: Buffer[]) => Buffer[]> = {
  changed: ([a, b, c]) => [a, flipped(b, 4), c],
  repeated: ([a, b, c]) => [a, a, b, c],
  reordered: ([a, b, c]) => [a, c, b],
  'left out': ([a, , c]) => [a, c],
  'moved to the other channel': ([a, b, c]) => [a, flipped(b, 3), c],
  'given another length': ([a, b, c]) => [a, flipped(b, 0), c],
  'given a length beyond the limit': ([a, b, c]) => [a, flipped(b, 2, 128), c],
  'given the length 0': ([a, b, c]) => [a, Buffer.alloc(4), b, c],
};

/** Collects the dialler's next three records, and sends the result of `change` in their place. */
export function tamper(proxy: TcpProxy, change: (records: Buffer[]) => Buffer[]): void {
  const records: Buffer[] = [];
  let rest = Buffer.alloc(0);
  proxy.changeInput((chunk) => {
    if (records.length === 3) return chunk;
    rest = Buffer.concat([rest, chunk]);
    while (records.length < 3 && rest.length >= 4 && rest.length >= 4 + rest.readUIntLE(0, 3)) {
      records.push(rest.subarray(0, 4 + rest.readUIntLE(0, 3)));
      rest = rest.subarray(records.at(-1)!.length);
    }
    return Buffer.concat(records.length === 3 ? [...change(records), rest] : []);
  });
}
