import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { PendingRequests } from '../../../../../shards/live/control/pending-requests.js';

function setUp(firstRef?: number) {
  const unanswered: string[] = [];
  const pending = new PendingRequests<string>(
    (request, reason, slot) => unanswered.push(`${request} to ${slot}: ${reason}`),
    firstRef,
  );
  return { pending, unanswered };
}

describe('PendingRequests', () => {
  it('numbers requests from the first reference on', () => {
    const { pending } = setUp(2 ** 32);
    assert.deepEqual([pending.add(0, 'a'), pending.add(1, 'b')], [2 ** 32, 2 ** 32 + 1]);
    assert.equal(setUp().pending.add(0, 'a'), 1);
  });

  it('hands out a request once, and only for an answer from its target', () => {
    const { pending } = setUp();
    const ref = pending.add(0, 'a');
    assert.equal(pending.take(ref, 1), undefined);
    assert.equal(pending.peek(ref), 'a');
    assert.equal(pending.take(ref, 0), 'a');
    assert.equal(pending.take(ref), undefined);
  });

  it('gives up only the requests to a lost target', () => {
    const { pending, unanswered } = setUp();
    pending.add(1, 'a');
    const other = pending.add(2, 'b');
    pending.add(1, 'c');
    pending.lost(1);
    assert.deepEqual(unanswered, ['a to 1: lost', 'c to 1: lost']);
    assert.deepEqual([...pending], [[other, 'b']]);
  });

  it('gives up a request at its time limit, unless it was answered', async () => {
    const { pending, unanswered } = setUp();
    pending.add(1, 'a', { ms: 1 });
    pending.take(pending.add(1, 'b', { ms: 1 }));
    await sleep(10);
    assert.deepEqual(unanswered, ['a to 1: timeout']);
    assert.equal(pending.size, 0);
  });

  it('can keep a request for a late answer', async () => {
    const { pending, unanswered } = setUp();
    const ref = pending.add(1, 'a', { ms: 1, keep: true });
    await sleep(10);
    assert.deepEqual(unanswered, ['a to 1: timeout']);
    assert.equal(pending.take(ref), 'a');
  });

  it('gives up a request at the first check beyond its limit', () => {
    const { pending, unanswered } = setUp();
    pending.add(1, 'a', { checks: 2 });
    pending.add(1, 'no limit');
    pending.check();
    pending.check();
    assert.deepEqual(unanswered, []);
    pending.check();
    assert.deepEqual(unanswered, ['a to 1: timeout']);
  });

  it('spares a request that is added while another is given up', () => {
    const pending: PendingRequests<string> = new PendingRequests((request) => {
      if (request === 'first') pending.add(1, 'second', { checks: 0 });
    });
    pending.add(1, 'first', { checks: 0 });
    pending.check();
    assert.deepEqual([...pending], [[2, 'second']]);
  });
});
