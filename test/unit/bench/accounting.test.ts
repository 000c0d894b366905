import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { cpuOf, memoryOf } from '../../../bench/accounting.js';
import { needsLinux } from '../../support/linux.js';

const MIB = 1024 * 1024;

/** Fills 64 MiB, works for 200 ms of CPU time, reports, and ends with its input. */
const WORKER = `
  globalThis.kept = Buffer.alloc(64 * ${MIB}, 1);
  while (process.cpuUsage().user + process.cpuUsage().system < 200_000);
  console.log('busy');
  process.stdin.once('data', () => process.exit());
  process.stdin.once('end', () => process.exit());`;

/** One step for each line of input: takes 1 MiB of shared memory, takes 63 more, touches all. */
const SHARER = `
  import fs from 'node:fs';
  import { mapFile, openUnnamedFile } from '${new URL('../../../shards/base/memory/unnamed.js', import.meta.url)}';
  const fd = openUnnamedFile('accounting');
  const zeros = Buffer.alloc(${MIB});
  const steps = [
    () => fs.writeSync(fd, zeros),
    () => { for (let i = 1; i < 64; i++) fs.writeSync(fd, zeros); },
    () => new Uint8Array(mapFile(fd, 64 * ${MIB})).fill(1),
  ];
  process.stdin.on('data', () => {
    steps.shift()();
    console.log('done');
  });`;

/** Starts the worker at the first line of input, and reports its end. */
const PARENT = 'read line; "$0" -e "$1"; echo ended; read line';

describe('the accounting of a broker', () => {
  before(function () {
    needsLinux(this, '/proc');
  });

  it('counts a process that starts later, and keeps its CPU time after it ends', async function () {
    this.timeout(30_000);
    const parent = spawn('sh', ['-c', PARENT, process.execPath, WORKER]);
    const closed = once(parent, 'close');
    const pids = [parent.pid!];
    const step = async (): Promise<void> => {
      parent.stdin.write('\n');
      await once(parent.stdout, 'data');
    };
    try {
      assert.ok(cpuOf(pids)! < 100);
      await step();
      assert.ok(cpuOf(pids)! >= 180);
      assert.ok(memoryOf(pids)!.bytes > 64 * MIB);
      await step();
      assert.ok(cpuOf(pids)! >= 180);
      assert.ok(memoryOf(pids)!.bytes < 16 * MIB);
    } finally {
      parent.stdin.end();
      await closed;
    }
  });

  it('counts shared memory that no process has touched, and touched pages only once', async () => {
    const child = spawn(process.execPath, ['--input-type=module', '-e', SHARER]);
    const closed = once(child, 'close');
    const afterStep = async (): Promise<number> => {
      child.stdin.write('\n');
      await once(child.stdout, 'data');
      return memoryOf([child.pid!])!.bytes / MIB;
    };
    try {
      const [before, taken, touched] = [await afterStep(), await afterStep(), await afterStep()];
      // The share of Node's own pages changes as other tests start and end.
      assert.ok(taken - before > 32, `${before} and ${taken} MiB`);
      assert.ok(touched - taken < 32, `${taken} and ${touched} MiB`);
    } finally {
      child.stdin.end();
      await closed;
    }
  });
});
