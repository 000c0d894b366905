import assert from 'node:assert/strict';
import * as ws from 'ws';
import { PARSER_FIELDS } from '../../../../shards/connections/ws-parser.js';

/** These are options, or the same between any two reads of a healthy connection without compression. */
const NOT_COPIED =
  /^_(writableState|events.*|max.*|allow.*|binaryType|extensions|isServer|skip.*|compressed|errored|loop)$/;

describe('a WebSocket that moves to another shard', () => {
  it('takes along every field in which the parser of ws keeps its place', () => {
    const { Receiver } = ws as unknown as { Receiver: new () => object };
    const fields = Object.keys(new Receiver()).filter((name) => !NOT_COPIED.test(name));
    assert.deepEqual(fields.sort(), [...PARSER_FIELDS].sort());
  });
});
