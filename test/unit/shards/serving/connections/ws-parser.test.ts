import assert from 'node:assert/strict';
import * as ws from 'ws';
import { PARSER_FIELDS, takeUnparsed } from '../../../../../shards/serving/connections/ws-parser.js';

/** These are options, or the same between any two reads of a healthy connection without compression. */
const NOT_COPIED =
  /^_(writableState|events.*|max.*|allow.*|binaryType|extensions|isServer|skip.*|compressed|errored|loop|headIndex)$/;

describe('a WebSocket that moves to another shard', () => {
  it('takes along every field in which the parser of ws keeps its place', () => {
    const { Receiver } = ws as unknown as { Receiver: new () => object };
    const fields = Object.keys(new Receiver()).filter((name) => !NOT_COPIED.test(name));
    assert.deepEqual(fields.sort(), [...PARSER_FIELDS].sort());
  });
});

describe('the unparsed rest of a read', () => {
  it('leaves out the consumed buffers that ws 8.23.4 still holds', () => {
    const [consumed, rest] = [Buffer.of(1), Buffer.of(2)];
    const _receiver = { _buffers: [consumed, rest], _headIndex: 1, _bufferedBytes: 1 };
    assert.deepEqual(takeUnparsed({ _receiver } as unknown as ws.WebSocket), [rest]);
  });
});
