import assert from 'node:assert/strict';
import {
  checkOf,
  closedRecord,
  count,
  flag,
  internal,
  nullable,
  on,
  orTrue,
  parametersOf,
  readerOf,
  required,
} from '../../../../lib/wire/calls/kinds.js';
import { LAYOUTS } from '../../../../lib/wire/calls/layouts.js';
import { TABLES, type TaskCall } from '../../../../lib/wire/calls/tasks.js';
import { packCall, unpackCall } from '../../../../lib/wire/compact-calls.js';
import { Fields } from '../../../../lib/wire/fields.js';
import { Packer, Unpacker } from '../../../../lib/wire/packing.js';
import type { HttpCall } from '../../../../shards/serving/connections/http/answer.js';
import { valuesOf } from '../../../../shards/serving/connections/http/task-query.js';

const ROWS = {
  size: required(count(1, 9), 5),
  last: nullable(count()),
  pace: orTrue(closedRecord<{ least?: number; most?: number }>({ least: count(), most: count() })),
  loud: on(['text'], required(flag)),
  tag: internal(flag),
};

const read = (given: object, kind = 'done') => readerOf(ROWS, kind)(new Fields(given, 'BAD_OPTION', 'o'), {});

function fromUrl(search: string): object {
  const call = { req: { headersDistinct: {} }, query: new URLSearchParams(search) } as HttpCall;
  return read(valuesOf(call, ROWS));
}

describe('the table of a call', () => {
  it('gives a parser that takes only the fields that a client may set', () => {
    assert.deepEqual(read({ size: null, pace: false, loud: true, tag: true, other: 1 }), { size: 5 });
    assert.deepEqual(read({ last: null, pace: true, loud: true }, 'text'), {
      size: 5,
      last: null,
      pace: {},
      loud: true,
    });
    assert.throws(() => read({ size: 10 }), /o\.size must be a whole number from 1 to 9/);
    assert.throws(() => read({}, 'text'), /o\.loud must be true or false/);
    assert.throws(() => read({ pace: { mots: 1 } }), /no fields but least and most/);
  });

  it('gives a check between nodes that tests types, and no ranges', () => {
    const holds = checkOf(ROWS);
    assert.ok(holds({ size: 10, last: null, pace: { most: 1 } }));
    for (const wrong of [null, {}, { size: '1' }, { size: 1, pace: { most: -1 } }, { size: 1, tag: 1 }])
      assert.equal(holds(wrong), false);
  });

  it('gives the parameters of HTTP, whose errors name the parameter', () => {
    assert.deepEqual(parametersOf({ pace: ROWS.pace }), ['pace', 'paceLeast', 'paceMost']);
    assert.deepEqual(fromUrl('size=2&last=&pace=true'), { size: 2, last: null, pace: {} });
    assert.deepEqual(fromUrl('paceMost=3'), { size: 5, pace: { most: 3 } });
    assert.throws(() => fromUrl('paceMost=x'), /paceMost/);
  });

  it('lets each row that has no place in the layout travel in a compact call', () => {
    for (const call of ['ask', 'read', 'step'] as const)
      for (const name of Object.keys(TABLES[call]).filter((row) => !(row in LAYOUTS[call]))) {
        const out = new Packer();
        packCall(out, { call, [name]: null } as unknown as TaskCall);
        assert.equal(Reflect.get(unpackCall(new Unpacker().open(out.bytes, 0, out.at)), name), null, name);
      }
  });
});
