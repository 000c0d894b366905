import assert from 'node:assert/strict';
import type { TaskRecord } from '../../../../../lib/wire/task.js';
import { linkOf, newestBy } from '../../../../../shards/stored/archive/removed-turns.js';
import { chainOf } from '../../../../../shards/tasks/index/turn-chain.js';
import { recordOf } from '../../stored/archive/disk.js';

const turn = (id: string, createdAt: number, given: Partial<TaskRecord> = {}): TaskRecord =>
  recordOf(id, { endedAt: createdAt, ...given });
const linkTo = ({ id, createdAt }: TaskRecord) => ({ after: id, afterCreatedAt: createdAt });
const idsOf = (...records: TaskRecord[]): string =>
  chainOf(
    records.map((record) => ({ ...linkOf(record), id: record.id })),
    newestBy(Number.POSITIVE_INFINITY),
  )
    .turns.map(({ id }) => id)
    .join(' ');

describe('The chain of turns', () => {
  const [a, b, c] = [turn('a', 1), turn('b', 2), turn('c', 3)];

  it('skips the turns that an edit has replaced, and finds them again through a later `after`', () => {
    const edit = turn('edit', 4, linkTo(a));
    assert.equal(idsOf(a, b, c, edit, turn('next', 5)), 'next edit a');
    assert.equal(idsOf(a, b, c, edit, turn('back', 5, linkTo(c))), 'back c b a');
  });

  it('ends at a turn that has started over', () => {
    assert.deepEqual(chainOf([a, turn('new', 2, { after: null }), c].map(linkOf), newestBy(3)).next, null);
    assert.equal(idsOf(a, turn('new', 2, { after: null }), c), 'c new');
  });

  it('goes on before a deleted turn, and never with a later task of its id', () => {
    assert.equal(idsOf(a, c, turn('b', 4), turn('edit', 5, linkTo(b))), 'edit a');
  });

  it('orders the turns of one millisecond by their start, and a turn behind the one that it names', () => {
    const burst = [...'uvwxyz'].map((id, i) => turn(id, 7, { startedAt: 10 + i, endedAt: 20 }));
    assert.equal(idsOf(...burst), 'z y x w v u');
    assert.equal(idsOf(...burst, turn('edit', 30, linkTo(burst[2]))), 'edit w v u');
    for (const id of 'pqrs') assert.equal(idsOf(a, turn(id, 1, linkTo(a))), `${id} a`);
  });
});
