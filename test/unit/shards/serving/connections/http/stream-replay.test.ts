import assert from 'node:assert/strict';
import { BatchReader, Found } from '../../../../../../lib/wire/batch.js';
import { Encoding, FrameType, viewOf } from '../../../../../../lib/wire/frame.js';
import {
  HistoryCursor,
  type Past,
  PastKind,
  PLACE_FRAME,
  replayingPayload,
  Stage,
  writePlace,
} from '../../../../../../lib/wire/past.js';
import { controlFrame } from '../../../../../../lib/wire/writer.js';
import { StreamReplay } from '../../../../../../shards/serving/connections/http/stream-replay.js';

const HISTORY = '0102030405060708';

function readerOn(frame: Uint8Array): BatchReader {
  const reader = new BatchReader();
  reader.open(frame, 0, frame.length, frame.length);
  assert.equal(reader.next(), Found.frame);
  return reader;
}

function stage(which: number, ...places: number[]): BatchReader {
  const payload = replayingPayload(1, which, Buffer.from(HISTORY, 'hex'), places);
  return readerOn(controlFrame(FrameType.replaying, 0, Encoding.bytes, payload));
}

function place(lane: number, slot: number, first: number, count: number): BatchReader {
  const frame = new Uint8Array(PLACE_FRAME);
  writePlace(frame, viewOf(frame), 0, lane, slot, first, count);
  return readerOn(frame);
}

function past(slot: number, number: number, kind: PastKind = PastKind.replayed, age = 0): Past {
  return { stream: 1, kind, slot, offset: number, age, from: 'a', topic: 't', start: 0, end: 0 };
}

describe('the replay of an event stream', () => {
  it('drops live messages that the replay brings too', () => {
    const replay = new StreamReplay(null, 0);
    assert.equal(replay.idAt(0), null);
    assert.ok(replay.takes(2, 0), 'a message outside the history has no offset, and arrives once');
    replay.onStage(stage(Stage.begins, 1, 5));
    replay.onPlace(place(2, 1, 6, 1));
    assert.equal(replay.takes(2, 0), false, 'the replay will bring it');
    replay.onPast(past(1, 6), 0);
    replay.onStage(stage(Stage.caughtUp, 9, 8));
    replay.onPlace(place(2, 1, 6, 3));
    assert.deepEqual(
      [6, 7, 8].map(() => replay.takes(2, 0)),
      [false, false, true],
    );
    assert.ok(replay.takes(2, 0), 'the offsets are used up');
  });

  it('reports its position by slot, and by lane once it is live', () => {
    const replay = new StreamReplay(null, 3);
    replay.onStage(stage(Stage.begins, 1, 5));
    assert.equal(replay.idAt(36), `${HISTORY}.3.0-1.1-5`, 'messages since the 3rd ms may be missing');
    replay.onPast(past(1, 6, PastKind.replayed, 30), 36);
    replay.onPast(past(0, 0, PastKind.retained), 36);
    assert.equal(replay.idAt(36), `${HISTORY}.6.0-1.1-7`);
    replay.onStage(stage(Stage.caughtUp, 9, 8));
    replay.onPlace(place(4, 0, 11, 1));
    replay.takes(4, 0);
    assert.equal(replay.idAt(36), `${HISTORY}.10.0-9-9-9-9-c.1-8`);
  });

  it('keeps the position of a resumed reader before any new message arrives', () => {
    const cursor = new HistoryCursor();
    cursor.advanceAll(0, 20);
    cursor.advance(0, 3, 25);
    const replay = new StreamReplay({ cursor: cursor.encode(HISTORY), at: 0 }, 0);
    replay.onStage(stage(Stage.begins, 12));
    assert.equal(replay.idAt(0), `${HISTORY}.0.0-k-k-k-p-k`);
  });
});
