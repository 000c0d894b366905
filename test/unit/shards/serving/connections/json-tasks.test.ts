import assert from 'node:assert/strict';
import { Encoding, LANE_NORMAL } from '../../../../../lib/wire/frame.js';
import { type JsonTaskOp, parseOp } from '../../../../../lib/wire/json.js';
import { openCallOf } from '../../../../../shards/serving/connections/json-tasks.js';

describe('the calls of a JSON client', () => {
  it('counts raw bytes, and keeps them for the shard to which the client moves', () => {
    const line = '{"op":"task","to":"worker","id":"t1","encoding":"text"}';
    const data = Buffer.from('two\nlines');
    const operation = parseOp(line, data) as JsonTaskOp;
    const open = openCallOf(operation, { encoding: Encoding.text, data }, LANE_NORMAL, () => {});
    assert.equal(open.size, line.length + data.length);
    assert.deepEqual(open.asInput!(undefined), { data: Buffer.from(`${line}\ntwo\nlines`), binary: true });
  });
});
