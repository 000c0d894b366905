import assert from 'node:assert/strict';
import { pauseFor } from '../../../../lib/client/tasks/misfits.js';

describe('an input that does not fit', () => {
  const worker = (agentId: string, type: string, since = 0) => ({
    agentId,
    since,
    offers: { job: { input: { type } } },
  });
  /** `first` has refused it, and `old` does so `ms` later. */
  const waitsFor = (other: ReturnType<typeof worker>, ms: number): boolean =>
    pauseFor(
      'job',
      [
        { from: 'first', at: 0 },
        { from: 'old', at: ms },
      ],
      [worker('old', 'string'), other],
    ) !== null;

  it('waits five minutes for another schema, and ten seconds for the same', () => {
    assert.deepEqual(
      [299_000, 300_000].map((ms) => waitsFor(worker('new', 'number'), ms)),
      [true, false],
    );
    assert.deepEqual(
      [9000, 10_000].map((ms) => waitsFor(worker('twin', 'string'), ms)),
      [true, false],
    );
  });

  it('waits for a worker that has refused it only if that has connected since', () => {
    assert.deepEqual(
      [0, 500_000].map((since) => waitsFor(worker('first', 'number', since), 1000)),
      [false, true],
    );
  });
});
