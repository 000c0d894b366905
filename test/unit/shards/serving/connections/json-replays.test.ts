import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { BatchReader, Found } from '../../../../../lib/wire/batch.js';
import { Encoding, FrameType, OFFSET_LANE, viewOf } from '../../../../../lib/wire/frame.js';
import {
  type Past,
  PastKind,
  PLACE_FRAME,
  replayingPayload,
  Stage,
  writePlace,
} from '../../../../../lib/wire/past.js';
import { controlFrame } from '../../../../../lib/wire/writer.js';
import { JsonReplays } from '../../../../../shards/serving/connections/json-replays.js';

const LANE = 2;
const ALL: ReadonlySet<string> = new Set(['**']);

function readerOn(frame: Uint8Array): BatchReader {
  const reader = new BatchReader();
  reader.open(frame, 0, frame.length, frame.length);
  assert.equal(reader.next(), Found.frame);
  return reader;
}

function stage(stream: number, which: number, ...places: number[]): BatchReader {
  const payload = replayingPayload(stream, which, new Uint8Array(8), places);
  return readerOn(controlFrame(FrameType.replaying, 0, Encoding.bytes, payload));
}

function place(slot: number, first: number, count: number): BatchReader {
  const frame = new Uint8Array(PLACE_FRAME);
  writePlace(frame, viewOf(frame), 0, LANE, slot, first, count);
  return readerOn(frame);
}

describe('the replays of a JSON connection', () => {
  it('after an unsubscribe, bring only the messages owed to other subscriptions', () => {
    const replays = new JsonReplays();
    const first = replays.begin('a.*', ALL);
    const second = replays.begin('a.*', ALL);
    for (const stream of [first, second]) replays.onStage(stage(stream, Stage.begins, 1, 3));
    replays.onPlace(place(1, 6, 3));
    const live = () => replays.takes(LANE, 'a.x', ALL);
    assert.equal(live(), false);
    assert.deepEqual(replays.forget(['a.*']), [second]);

    const bytes = new Uint8Array(OFFSET_LANE + 1).fill(LANE);
    const brought = (number: number, patterns = ALL): boolean => {
      const past: Past = {
        stream: second,
        kind: PastKind.replayed,
        slot: 1,
        offset: number,
        age: 0,
        from: 'p',
        topic: 'a.x',
        start: 0,
        end: 0,
      };
      return replays.takesPast(bytes, past, patterns);
    };
    assert.deepEqual([brought(5), brought(6), brought(7)], [false, true, true]);
    assert.equal(brought(6, new Set(['b.*'])), false);
    assert.equal(live(), false, 'the replay will bring it');
    replays.onStage(stage(second, Stage.caughtUp, 1, 8));
    assert.equal(live(), true);
    assert.deepEqual(replays.forget(['a.*']), []);
  });

  it('do not compare a live message with each of 1,000 patterns', () => {
    const replays = new JsonReplays();
    for (let i = 0; i < 1000; i++)
      replays.onStage(stage(replays.begin(`device.${i}.*`, ALL), Stage.begins, 1));
    replays.onPlace(place(0, 1, 1));
    // Each comparison splits the topic into its levels.
    const split = mock.method(String.prototype, 'split');
    const takes = replays.takes(LANE, 'device.999.state', ALL);
    const splits = split.mock.callCount();
    split.mock.restore();
    assert.deepEqual([takes, splits], [false, 1]);
  });
});
