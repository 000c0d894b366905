import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { HEADER_SIZE } from '../../../../../lib/wire/frame.js';
import { MAX_RECORD, RecordKind } from '../../../../../shards/base/links/links.js';
import { Fragments } from '../../../../../shards/serving/cluster/fragments.js';
import { RelayWriter } from '../../../../../shards/serving/cluster/node-messages.js';
import type { RemoteNode } from '../../../../../shards/serving/cluster/remote-node.js';

const MAX_PAYLOAD = 16 * 1024;
const ROOM = MAX_PAYLOAD - HEADER_SIZE - 1;

/** Returns the records that arrive. */
function carry(records: Buffer[]): Buffer[] {
  const came: Buffer[] = [];
  const fragments = new Fragments(RecordKind.query, new RelayWriter(), MAX_PAYLOAD, (_, src, start, end) => {
    came.push(Buffer.from(src.subarray(start, end)));
  });
  const node = {
    relay(frame: Uint8Array, end: number) {
      assert.ok(end <= MAX_PAYLOAD);
      fragments.arrived(node, frame, HEADER_SIZE, end);
    },
  } as unknown as RemoteNode;
  for (const record of records) fragments.send(node, record);
  return came;
}

describe('a record for another node', () => {
  it('arrives whole, however many frames it needs', () => {
    const records = [1, ROOM, ROOM + 1, 2 * ROOM, MAX_RECORD, 1].map((size) => randomBytes(size));
    assert.deepEqual(carry(records), records);
  });

  it('is refused if no shard could take it', () => {
    assert.throws(() => carry([Buffer.alloc(MAX_RECORD + 1)]), { code: 'BAD_CONTROL' });
  });
});
