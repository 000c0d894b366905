import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { statSync, truncateSync } from 'node:fs';
import { join } from 'node:path';
import { readBlock, TELEMETRY_BYTES } from '../../../../../shards/base/telemetry/block.js';
import {
  CounterFile,
  CounterFileReader,
  createCounterFile,
} from '../../../../../shards/base/telemetry/counter-file.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { Reason } from '../../../../../shards/base/telemetry/ledger.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { until } from '../../../../support/until.js';

const SOURCE = new URL('../../../../../shards/base/telemetry/', import.meta.url).href;

describe('counter file', () => {
  let folder: string;
  let path: string;
  let reader: CounterFileReader;
  let child: ChildProcess | null;

  beforeEach(() => {
    folder = tempDir('counters');
    path = join(folder, 'counters');
    createCounterFile(path, 2);
    reader = new CounterFileReader(path, ['0', '1']);
    child = null;
  });

  afterEach(() => {
    child?.kill('SIGKILL');
  });

  function publishes(slot: number): number | undefined {
    return readBlock(reader.blocks()[slot])?.counters[C.publishesIn];
  }

  it('has a region for each worker and can be read by its owner alone', () => {
    assert.equal(statSync(path).size, 2 * TELEMETRY_BYTES);
    assert.equal(statSync(path).mode & 0o777, 0o600);
    assert.equal(publishes(0), undefined);
  });

  it('shows the counts of a worker without asking it', async () => {
    const file = new CounterFile(path, 1, { interval: 10 });
    try {
      file.block.counters[C.publishesIn] = 42;
      await until('the counter', () => publishes(1) === 42);
      assert.equal(publishes(0), undefined);
    } finally {
      file.close();
    }
  });

  it('is written at close, and the next worker continues from it', () => {
    const first = new CounterFile(path, 0, { interval: 60_000 });
    first.block.counters[C.publishesIn] = 7;
    first.block.ledger.count('agent', Reason.shed, 3);
    first.close();
    first.close();
    assert.equal(publishes(0), 7);
    const second = new CounterFile(path, 0, { interval: 60_000 });
    second.close();
    const block = readBlock(reader.blocks()[0]);
    assert.equal(block?.counters[C.publishesIn], 7);
    assert.equal(block?.counters[C.restarts], 1);
    assert.equal(block?.ledger.read()[1].counts[0], 3);
  });

  it('keeps the counts of a killed worker', async () => {
    const program = `
      const { CounterFile } = await import('${SOURCE}counter-file.js');
      const { C } = await import('${SOURCE}counters.js');
      const { block } = new CounterFile(${JSON.stringify(path)}, 0, { interval: 10 });
      block.counters[C.publishesIn] = 1234;
      setInterval(() => {}, 1000);`;
    child = spawn(process.execPath, ['--input-type=module', '-e', program], { stdio: 'inherit' });
    await until('the counter', () => publishes(0) === 1234);
    const exit = once(child, 'exit');
    child.kill('SIGKILL');
    await exit;
    const next = new CounterFile(path, 0);
    next.block.counters[C.publishesIn] += 1;
    next.close();
    assert.equal(publishes(0), 1235);
  });

  it('treats a truncated file as unused', () => {
    truncateSync(path, 100);
    assert.equal(publishes(0), undefined);
    assert.equal(publishes(1), undefined);
  });
});
