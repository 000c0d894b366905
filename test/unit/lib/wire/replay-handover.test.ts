import assert from 'node:assert/strict';
import { Stage } from '../../../../lib/wire/past.js';
import { ReplayHandover } from '../../../../lib/wire/replay-handover.js';

describe('the handover from a replay to live messages', () => {
  it('drops the live copies of replayed messages, and accepts those that a last value has overtaken', () => {
    const handover = new ReplayHandover();
    handover.onStage({ stream: 1, stage: Stage.begins, history: '00', offsets: [5] });
    handover.onStage({ stream: 1, stage: Stage.caughtUp, history: '00', offsets: [10] });
    const accepted = [9, 10, 20, 11, 12].filter((offset) => handover.acceptLive(0, 2, offset));
    assert.deepEqual(accepted, [10, 20, 11, 12]);
  });
});
