import assert from 'node:assert/strict';
import { closeSync, mkdirSync, readFileSync, rmSync, writeFileSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { mock } from 'node:test';
import { openUnnamedFile } from '../../../../../shards/base/memory/unnamed.js';
import {
  attachBlock,
  TELEMETRY_BYTES,
  type TelemetryBlock,
} from '../../../../../shards/base/telemetry/block.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { emptyReading, figuresOf } from '../../../../../shards/base/telemetry/reading.js';
import { Meters } from '../../../../../shards/primary/figures/meter.js';
import { Minutes } from '../../../../../shards/primary/figures/minutes.js';
import { Recorder } from '../../../../../shards/primary/figures/recorder.js';
import { expectAnswer } from '../../../../../shards/serving/admin/answers.js';
import { tempDir } from '../../../../support/temp-dir.js';

const FIRST_MINUTE = 1440 * 20_000;

const warnings: unknown[] = [];
const log = {
  debug: () => {},
  info: () => {},
  warn: (what: unknown) => warnings.push(what),
  error: () => {},
};

describe('the recorder of figures', () => {
  let dir: string;
  let segment: number;
  let bytes: Uint8Array;
  let blocks: TelemetryBlock[];
  let recorder: Recorder;

  /** Lets `seconds` pass. In each, the shards publish the given numbers of messages. */
  function pass(seconds: number, ...published: number[]): void {
    for (let i = 0; i < seconds; i++) {
      for (const [slot, count] of published.entries()) blocks[slot].counters[C.publishesIn] += count;
      writeSync(segment, bytes, 0, bytes.length, 0);
      mock.timers.tick(1000);
    }
  }

  function last(window: number) {
    const [{ reading, shards }] = expectAnswer(recorder.answer({ op: 'stats', window }), 'stats').nodes;
    return { ...figuresOf([reading]), covered: reading.ms, shards };
  }

  beforeEach(() => {
    mock.timers.enable({ apis: ['setInterval', 'Date'], now: FIRST_MINUTE * 60_000 });
    mock.method(performance, 'now', () => Date.now());
    dir = tempDir('figures');
    bytes = new Uint8Array(3 * TELEMETRY_BYTES);
    blocks = [0, 1].map((slot) => attachBlock(bytes.buffer, slot * TELEMETRY_BYTES));
    segment = openUnnamedFile('segment');
    writeSync(segment, bytes);
    const meters = new Meters({ segment, telemetryOffset: 0 }, 3);
    const history = new Minutes(dir, log);
    recorder = new Recorder({
      node: 'a',
      shards: 3,
      activeShards: () => 1,
      meters,
      pastMinutes: history,
      log,
    });
    recorder.start();
  });
  afterEach(async () => {
    await recorder.close();
    closeSync(segment);
    mock.timers.reset();
    mock.restoreAll();
  });

  it('finds the busiest second of the node, not the sum of the peaks of its shards', () => {
    pass(1, 100, 10);
    pass(1, 10, 90);
    const { throughput, shards } = last(5000);
    assert.deepEqual([throughput.peakThroughput, throughput.messagesPerSecond], [110, 105]);
    assert.deepEqual(
      shards.map(({ state, throughput }) => [state, throughput.peakThroughput]),
      [
        ['active', 100],
        ['standby', 90],
        ['sleeping', 0],
      ],
    );
  });

  it('takes percentiles from the messages of all shards', () => {
    blocks[0].latency.record(1000, 980);
    blocks[1].latency.record(50_000, 20);
    for (const { counters } of blocks) counters[C.latencySamples]++;
    pass(1);
    const { latency } = last(1000);
    const expected = { p50: 1, p95: 1, p99: 50, average: 1.98, jitter: 6.86, samples: 2 };
    for (const [name, value] of Object.entries(expected))
      assert.ok(Math.abs(latency[name as keyof typeof latency]! / value - 1) < 0.04, JSON.stringify(latency));
    pass(1);
    assert.equal(last(1000).latency.p50, null);
  });

  it('covers short windows by the second, and long ones by the minute', () => {
    pass(125, 10);
    pass(5, 40);
    assert.deepEqual(
      [5000, 60_000, 61_000]
        .map(last)
        .map(({ covered, throughput }) => [covered, throughput.messagesPerSecond]),
      [
        [5000, 40],
        [60_000, 12.5],
        [71_000, 12.11],
      ],
    );
  });

  it('saves each minute when it ends, and the running one when it closes', async () => {
    pass(70, 10);
    await recorder.close();
    const loaded = new Minutes(dir, log);
    await loaded.load();
    assert.deepEqual(
      [0, 1, 2].map((i) => loaded.get(FIRST_MINUTE + i)?.published),
      [590, 110, undefined],
    );
  });
});

describe('the file of minutes', () => {
  const reading = { ...emptyReading(), ms: 60_000, published: 7, latency: [0, 3, 0, 4] };

  it('loses only the minutes that are damaged or torn', async () => {
    const dir = tempDir('figures');
    const minutes = new Minutes(dir, log);
    for (const minute of [0, 1, 2]) {
      minutes.set(FIRST_MINUTE + minute, reading);
      await minutes.save(FIRST_MINUTE + minute);
    }
    const bytes = readFileSync(join(dir, 'figures'));
    bytes[20] ^= 1;
    writeFileSync(join(dir, 'figures'), bytes.subarray(0, 2 * 1024 + 100));
    const loaded = new Minutes(dir, log);
    await loaded.load();
    assert.deepEqual(
      [0, 1, 2].map((i) => loaded.get(FIRST_MINUTE + i)),
      [null, reading, null],
    );
  });

  it('keeps the timings of live messages in a file of their own, which may be missing', async () => {
    const dir = tempDir('figures');
    const minutes = new Minutes(dir, log);
    const withLive = { ...reading, live: { samples: 2, latencySum: 3, latencySquares: 5, latency: [0, 3] } };
    minutes.set(FIRST_MINUTE, withLive);
    await minutes.save(FIRST_MINUTE);
    for (const expected of [withLive, reading]) {
      const loaded = new Minutes(dir, log);
      await loaded.load();
      assert.deepEqual(loaded.get(FIRST_MINUTE), expected);
      rmSync(join(dir, 'figures-live'), { force: true });
    }
  });

  it('never shows a minute of the day before', () => {
    const minutes = new Minutes(undefined, log);
    minutes.set(FIRST_MINUTE, reading);
    assert.equal(minutes.get(FIRST_MINUTE + 1440), null);
  });

  it('goes on in memory if the file is unusable, and warns once for reading and once for writing', async () => {
    const dir = tempDir('figures');
    mkdirSync(join(dir, 'figures'));
    const minutes = new Minutes(dir, log);
    await minutes.load();
    minutes.set(FIRST_MINUTE, reading);
    await Promise.all([minutes.save(FIRST_MINUTE), minutes.save(FIRST_MINUTE)]);
    assert.deepEqual([minutes.get(FIRST_MINUTE), warnings.splice(0).length], [reading, 2]);
  });
});
