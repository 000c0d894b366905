import assert from 'node:assert/strict';
import { Replaying } from '../../../../lib/client/replaying.js';
import { LANE_NORMAL } from '../../../../lib/wire/frame.js';
import { Stage } from '../../../../lib/wire/past.js';

const HISTORY = '0102030405060708';

/** A replay of the history of one shard. `takes`: which of those places it does. */
function begin() {
  const replaying = new Replaying('a', 1, { last: 100, age: null });
  replaying.wish();
  const hears = (stage: number, place: number) =>
    replaying.onStage({ stream: 1, stage, history: HISTORY, places: [place] });
  const takes = (from: number, to: number) => {
    const taken: number[] = [];
    for (let place = from; place <= to; place++)
      if (replaying.takesPast(0, LANE_NORMAL, place, 60_000)) taken.push(place);
    return taken;
  };
  return { replaying, hears, takes };
}

describe('a subscription that begins in the past', () => {
  it('takes what was in line before a connection broke only as it comes again, behind what was lost', () => {
    const { replaying, hears, takes } = begin();
    hears(Stage.begins, 1);
    assert.deepEqual(takes(1, 3), [1, 2, 3]);
    // 4 and 5 were on their way when the connection broke.
    replaying.interrupt(0);
    assert.deepEqual(takes(6, 7), []);
    hears(Stage.begins, 4);
    assert.deepEqual(takes(4, 7), [4, 5, 6, 7]);
  });

  it('takes nothing before it has heard where it begins: all of it comes again', () => {
    const { replaying, hears, takes } = begin();
    assert.deepEqual(takes(1, 3), []);
    assert.equal(replaying.takesValues, false);
    hears(Stage.begins, 1);
    assert.equal(replaying.takesValues, true);
    assert.deepEqual(takes(1, 3), [1, 2, 3]);
    // Last values are given once: those in line are all that come.
    replaying.interrupt(0);
    assert.equal(replaying.takesValues, true);
  });

  it('says after a lost connection from when on it lacks something: in the past, until it has caught up', () => {
    const { replaying, hears, takes } = begin();
    const lacksSince = () => {
      replaying.interrupt(5000);
      return Math.round(replaying.wish().age! / 1000);
    };
    hears(Stage.begins, 1);
    takes(1, 3);
    assert.equal(lacksSince(), 60);
    assert.equal(lacksSince(), 60, 'that connection was lost, too, before anything came');
    hears(Stage.begins, 4);
    hears(Stage.caughtUp, 9);
    assert.equal(lacksSince(), 5);
  });
});
