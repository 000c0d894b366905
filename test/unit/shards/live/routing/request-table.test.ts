import assert from 'node:assert/strict';
import { MAX_REQUESTS, RequestTable } from '../../../../../shards/live/routing/request-table.js';

const HOUR = 3_600_000;
const ADDRESS = '_reply.node.1.nonce';
/** The address, then a correlation of four bytes behind its size. */
const bytes = Buffer.from(`${ADDRESS}\x04\x00....`);

function select(table: RequestTable, number: number): RequestTable {
  bytes.writeUInt32LE(number, ADDRESS.length + 2);
  return table.select(bytes, 0, ADDRESS.length, ADDRESS.length + 2);
}

describe('a table of requests', () => {
  it('knows each added request for several answers, and no other', () => {
    const table = new RequestTable();
    assert.equal(select(table, 0).answer(), false);
    for (let number = 0; number < 20_000; number += 2) select(table, number).add(0, 1000);
    for (let round = 0; round < 2; round++)
      for (let number = 0; number < 20_000; number++)
        assert.equal(select(table, number).answer(), number % 2 === 0);
    assert.equal(table.select(bytes, 0, ADDRESS.length, -1).answer(), false);
  });

  it('keeps a long request while a million quick ones are answered, across the wrap of the clock (long)', () => {
    const table = new RequestTable();
    const began = 2 ** 32 - 500;
    select(table, 0).add(began, 600_000);
    for (let number = 1; number <= 1e6; number++) {
      select(table, number).add((began + number / 100) >>> 0, 15_000);
      table.answer();
    }
    assert.equal(select(table, 0).answer(), true);
    assert.ok(table.state.size <= MAX_REQUESTS);
  });

  it('stays bounded when nothing is answered, and takes new requests', () => {
    const table = new RequestTable();
    for (let number = 0; number < 3 * MAX_REQUESTS; number++) select(table, number).add(0, 1000);
    assert.ok(table.state.size <= MAX_REQUESTS);
    assert.equal(table.answer(), true);
    // A search walks to the next free slot, so a long row of used slots would slow the shard down.
    const used = table.state.slots.filter((_, cell) => cell % 4 === 3).join('');
    assert.doesNotMatch(used, /[^0]{500}/);
  });

  it('keeps an unanswered request for an hour after its time to live, however many follow', () => {
    const table = new RequestTable();
    select(table, 0).add(0, 1000);
    select(table, 1).add(0, 1000);
    for (let now = 1000; now < HOUR; now += 10) {
      select(table, now).add(now, 15_000);
      table.answer();
    }
    table.trim(HOUR);
    assert.equal(select(table, 0).answer(), true);
    for (let number = 2; number < 1000; number++) select(table, number).add(HOUR, 1000);
    table.trim(2 * HOUR);
    assert.equal(select(table, 1).answer(), false);
  });

  it('keeps an unanswered request when it frees the memory of the others', () => {
    const table = new RequestTable();
    for (let number = 0; number < 1000; number++) select(table, number).add(0, 1000);
    for (let number = 1; number < 1000; number++) select(table, number).answer();
    table.trim(60_000);
    assert.ok(table.state.slots.length <= 64);
    assert.equal(select(table, 0).answer(), true);
  });

  it('frees its memory once all requests are answered and have expired', () => {
    const table = new RequestTable();
    for (let number = 0; number < 1000; number++) {
      select(table, number).add(0, 1000);
      table.answer();
    }
    table.trim(1000);
    assert.equal(select(table, 5).answer(), true);
    table.trim(1001);
    assert.ok(table.state.slots.length <= 64);
    assert.equal(select(table, 5).answer(), false);
  });

  it('goes on from a copy of its state', () => {
    const table = new RequestTable();
    select(table, 7).add(0, 1000);
    assert.equal(select(new RequestTable(structuredClone(table.state)), 7).answer(), true);
  });
});
