import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Pause } from '../../../ops/backup/pause.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';

const urlOf = (path: string): string => JSON.stringify(new URL(`../../../${path}`, import.meta.url));
/** Stands in for a primary with one worker. Both end with the input. */
const NODE = `
const { thisProcess } = await import(${urlOf('shards/base/memory/owner.js')});
const { spawn } = await import('node:child_process');
const worker = spawn('cat', { stdio: 'inherit' });
console.log(JSON.stringify({ ...thisProcess(), worker: worker.pid }));`;

describe('The pause of a node for a backup', function () {
  this.timeout(60_000);
  let dir: string;
  let node: ChildProcess;
  let pids: number[];
  const run = (code: string) => spawn(process.execPath, ['--input-type=module', '-e', code]);
  const halted = (): number =>
    pids.filter((pid) => /\) T /.test(readFileSync(`/proc/${pid}/stat`, 'utf8'))).length;

  before(async function () {
    if (process.platform !== 'linux') this.skip();
    dir = tempDir('pause');
    node = run(NODE);
    const [lock] = await once(node.stdout!, 'data');
    writeFileSync(join(dir, 'lock'), lock);
    pids = [node.pid!, JSON.parse(lock).worker];
  });
  after(async () => {
    node?.stdin?.end();
    if (node) await once(node, 'exit');
  });

  it('halts the primary and its workers until its end', async () => {
    const pause = new Pause(dir);
    await until('a pause that the load of this machine has not spoiled', async () => {
      await pause.begin();
      const count = halted();
      return pause.end() && count === 2;
    });
    assert.equal(halted(), 0);
  });

  it('ends by itself, and then says that the node has not stood still', async () => {
    const pause = new Pause(dir);
    await pause.begin();
    await until('the node goes on', () => halted() === 0);
    assert.equal(pause.end(), false);
  });

  it('ends although the process that began it is killed', async () => {
    const backup = run(`
      const { Pause } = await import(${urlOf('ops/backup/pause.js')});
      await new Pause(${JSON.stringify(dir)}).begin();
      process.kill(process.pid, 'SIGKILL');`);
    assert.deepEqual(await once(backup, 'exit'), [null, 'SIGKILL']);
    await until('the node goes on', () => halted() === 0);
  });
});
