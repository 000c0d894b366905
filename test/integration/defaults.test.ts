/** What nodes without any setting do for confirmed work: they flush it, and keep copies once they are three. */
import assert from 'node:assert/strict';
import { readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join as pathOf } from 'node:path';
import { fileURLToPath } from 'node:url';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { closeAgents, join } from './broker/node.js';
import { Command, endAll, type Run } from './cli/run.js';
import { freePort, Member, untilComplete } from './member.js';

const SLOW_DISK = fileURLToPath(new URL('../../../test/support/slow-disk.cjs', import.meta.url));

describe('three nodes with default settings', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  const nodes: Member[] = [];
  let dir: string;
  const flushes = (): string[] => readFileSync(pathOf(dir, 'flushes'), 'utf8').split('\n');

  async function start(name: string): Promise<Member> {
    const seed = nodes.length === 0 ? [] : [`--join=${nodes[0].address}`];
    const flags = ['--shards=1', `--data-dir=${dir}/new/${name}`, `--mesh-port=${await freePort()}`, ...seed];
    const node = new Member(dir, runs, name, ...flags);
    node.env = {
      NODE_OPTIONS: `--require "${SLOW_DISK}"`,
      FLUSH_LOG: `${dir}/flushes`,
      FLUSH_GATE: `${dir}/gate`,
    };
    await node.start();
    nodes.push(node);
    return node;
  }

  /** Calls `run` while no flush ends. */
  async function withHungDisks<T>(run: () => Promise<T>): Promise<T> {
    writeFileSync(pathOf(dir, 'gate'), '');
    return run().finally(() => rmSync(pathOf(dir, 'gate')));
  }

  before(async () => {
    dir = tempDir('defaults');
    const asker = await join((await start('a')).url, 'asker');
    await asker.task({ capability: 'early' }, 'from before the copies', { id: 'early', waitForWorker: true });
    await start('b');
    await untilComplete(nodes);
    assert.deepEqual(new Set((await nodes[0].nodes()).map(({ replicas }) => replicas)), new Set([1]));
    await start('c');
    await until('copies on all nodes', async () => {
      const rows = await nodes[0].nodes().catch(() => []);
      return rows.filter(({ replicas, uncopied }) => replicas === 2 && uncopied === 0).length === 3;
    });
    assert.equal(await new Command(['cluster', 'wait'], nodes[0].url).exit(), 0);
    await closeAgents();
  });
  afterEach(closeAgents);
  after(() => endAll(runs));

  it('flush the names of the directories that they create', () => {
    const flushed = new Set(flushes());
    for (const path of ['', '/new', '/new/a', '/new/a/mesh', '/new/a/slot-0'])
      assert.ok(flushed.has(dir + path), path);
  });

  it('confirm no task, group or removal before its flush, and pass live messages meanwhile', async () => {
    const [near, far] = [await join(nodes[0].url, 'near'), await join(nodes[1].url, 'far')];
    far.on('message', () => 'here');
    await (await far.subscribe('old.*', () => {}, { group: 'old' })).unsubscribe();
    const confirmed: string[] = [];
    const calls = await withHungDisks(async () => {
      const before = flushes().length;
      const waiting = Object.entries({
        task: near.task({ capability: 'early' }, 'late', { waitForWorker: true }),
        group: near.subscribe('new.*', () => {}, { group: 'new' }),
        removal: new Command(['mailbox', 'rm', 'group:old:old.*'], nodes[0].url).exit(),
      }).map(([name, call]) => call.finally(() => confirmed.push(name)));
      await until('a flush', () => flushes().length > before);
      for (let i = 0; i < 200; i++)
        assert.equal((await near.request('far', i, { retry: { maxAttempts: 5 } })).text(), 'here');
      assert.deepEqual(confirmed, []);
      return waiting;
    });
    assert.equal((await Promise.all(calls))[2], 0);
  });

  it('keep a task that a lone node has stored, when that node is lost', async () => {
    await nodes[0].kill();
    const asker = await join(nodes[1].url, 'asker');
    await asker.work('early', (task) => task.text());
    const task = await asker.task({ capability: 'early' }, 'from before the copies', { id: 'early' });
    assert.ok(task.createdAt < Date.now() - 1000);
    assert.equal((await task.result()).text(), 'from before the copies');
  });
});
