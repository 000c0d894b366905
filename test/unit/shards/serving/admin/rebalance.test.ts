import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { ClusterNode, MailboxMove } from '../../../../../lib/mesh.js';
import { obstacleOf } from '../../../../../shards/serving/admin/mailbox-moves.js';
import { type PlacedMailbox, planMoves } from '../../../../../shards/serving/admin/mailbox-plan.js';

const NODES = ['a', 'b', 'c', 'd'];

const placements = fc
  .array(
    fc.record({
      node: fc.constantFrom(...NODES, 'a', 'a'),
      kind: fc.constantFrom('capability', 'group', 'agent'),
      copyOn: fc.constantFrom(...NODES, undefined),
    }),
    { maxLength: 16, size: 'max' },
  )
  .map((all) => all.map((one, i): PlacedMailbox => ({ ...one, name: `m${i}` })));

function applied(mailboxes: readonly PlacedMailbox[], moves: readonly MailboxMove[]): PlacedMailbox[] {
  return mailboxes.map((one) => ({
    ...one,
    node: moves.find(({ mailbox }) => mailbox === one.name)?.to ?? one.node,
  }));
}

function spread(mailboxes: readonly PlacedMailbox[]): number {
  const counts = NODES.map((name) => mailboxes.filter(({ node }) => node === name).length);
  return Math.max(...counts) - Math.min(...counts);
}

describe('the plan of a rebalance', () => {
  it('evens out all mailboxes, and those of capabilities among themselves', async () => {
    await fc.assert(
      fc.property(placements, (mailboxes) => {
        const after = applied(mailboxes, planMoves(mailboxes, NODES));
        assert.ok(spread(after) <= 1 && spread(after.filter(({ kind }) => kind === 'capability')) <= 1);
        assert.deepEqual(planMoves(after, NODES), []);
      }),
    );
  });

  it('keeps the other moves when some are done, in whatever order a node lists its table', async () => {
    await fc.assert(
      fc.property(placements, fc.nat(0xffff), (mailboxes, bits) => {
        const plan = planMoves(mailboxes, NODES);
        const done = plan.filter((_, i) => (bits >> i) & 1);
        assert.deepEqual(
          planMoves(applied(mailboxes, done).reverse(), NODES.toReversed()),
          plan.filter((move) => !done.includes(move)),
        );
      }),
    );
  });

  it('moves a mailbox to the node of its copy', () => {
    const mailboxes = ['x', 'y'].map((name) => ({ name, node: 'a', kind: 'group' as const, copyOn: 'c' }));
    assert.deepEqual(planMoves([...mailboxes, { ...mailboxes[0], name: 'z' }], ['a', 'b', 'c']), [
      { mailbox: 'x', from: 'a', to: 'c' },
      { mailbox: 'y', from: 'a', to: 'b' },
    ]);
  });
});

describe('an obstacle to a rebalance', () => {
  const of = (fields: Partial<ClusterNode>, isInUse = true) =>
    obstacleOf({ node: 'b', state: 'alive', version: '1', ...fields } as ClusterNode, isInUse);

  it('is a node that is away, retiring or not connected', () => {
    for (const state of ['suspect', 'dead', 'left'] as const) assert.match(of({ state })!, /b is away/);
    assert.match(of({ state: 'dead' })!, /declare-lost b/);
    assert.match(of({ journal: true, retiring: true })!, /b is retiring/);
    assert.match(of({ version: undefined })!, /b has no connection/);
  });

  it('is neither a node without a journal, nor one that has left or died empty', () => {
    assert.deepEqual(
      [of({ journal: false }), of({ state: 'left' }, false), of({ state: 'dead' }, false)],
      [null, null, null],
    );
  });
});
