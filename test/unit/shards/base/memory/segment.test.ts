import assert from 'node:assert/strict';
import { closeSync, fstatSync, writeSync } from 'node:fs';
import { segmentBytes } from '../../../../../shards/base/memory/layout.js';
import { attachSegment, createSegment } from '../../../../../shards/base/memory/segment.js';

const SIZES = {
  engines: 3,
  metricsBytes: 100,
  urgentBytes: 1024,
  bulkBytes: 4096,
  historyBytes: 0,
  retainedBytes: 0,
};

describe('a segment', () => {
  let fd: number;

  beforeEach(() => {
    fd = createSegment(SIZES);
  });
  afterEach(() => closeSync(fd));

  it('is a file without a name, and has zeros behind its header', () => {
    const { nlink, size } = fstatSync(fd);
    assert.deepEqual([nlink, size], [0, segmentBytes(SIZES)]);
    assert.ok(new Uint8Array(attachSegment(fd).buffer, 64).every((byte) => byte === 0));
  });

  it('shows the same sizes, words and metrics to all who attach', () => {
    const [one, two] = [attachSegment(fd), attachSegment(fd)];
    assert.deepEqual(one.sizes, SIZES);

    Atomics.store(one.words, one.asleepIndex(2), 1);
    assert.equal(Atomics.load(two.words, two.asleepIndex(2)), 1);
    assert.equal(Atomics.load(two.words, two.asleepIndex(1)), 0);

    const { buffer, offset, length } = one.metrics(2);
    new Uint8Array(buffer, offset, length).fill(7);
    const seen = two.metrics(2);
    assert.equal(seen.length, 100);
    assert.ok(new Uint8Array(seen.buffer, seen.offset, seen.length).every((byte) => byte === 7));
    assert.throws(() => one.metrics(3), RangeError);
    assert.throws(() => one.asleepIndex(-1), RangeError);
  });

  it('is refused by an engine of another version', () => {
    writeSync(fd, Int32Array.of(3), 0, 4, 0);
    assert.throws(() => attachSegment(fd), /another version of flowbus: restart the node/);
  });
});
