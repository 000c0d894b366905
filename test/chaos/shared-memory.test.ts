/** The shared memory of a node: what it needs, what a lack of memory does, and what a kill leaves. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import type { Agent } from '../../lib/client/index.js';
import { usableCores } from '../../lib/config/cgroup.js';
import { MAX_SHARDS } from '../../lib/config/keys.js';
import { MAILBOXES_PER_SHARD } from '../../shards/stored/mailboxes/home-choice.js';
import { HomeSlots } from '../../shards/stored/mailboxes/home-slots.js';
import { closeAgents, fetchPage, isAlive, join, metric, nameOn } from '../integration/broker/node.js';
import { endAll, MAIN, type Ready, Run } from '../integration/cli/run.js';
import { sharedBytesOf } from '../support/segments.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MIB = 1024 * 1024;
const SHARDS = 4;
/** Runs the other arguments in a mount namespace, where /dev/shm has one page and /tmp cannot be written. */
const CONFINED = [
  ...['--map-root-user', '--mount', 'sh', '-c'],
  'mount -t tmpfs -o size=4k tmpfs /dev/shm && mount --rbind /tmp /tmp && mount -o remount,bind,ro /tmp && exec "$@"',
  'sh',
];
/** Lets a node take its machine's free memory from the file `free` beside this script. */
const FREE_MEMORY = `require('node:os').freemem = () => Number(require('node:fs').readFileSync(__dirname + '/free'));
  require('node:module').syncBuiltinESMExports();`;

class TestedNode {
  readonly run: Run;
  readonly ready: Ready;

  constructor(run: Run) {
    this.run = run;
    this.ready = JSON.parse(run.lines[0]);
  }

  get address(): Ready {
    return this.ready;
  }

  get usedMib(): number {
    return sharedBytesOf(this.ready.pid) / MIB;
  }

  get children(): number[] {
    const { pid } = this.ready;
    return readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim().split(' ').map(Number);
  }

  /** Kills a shard, and resolves when its next process is ready. */
  async restart(slot: number): Promise<void> {
    const starts = (): number => this.run.err.split(`"shard ${slot} is ready"`).length;
    await this.run.until(`shard ${slot}`, () => starts() > 1);
    const before = starts();
    const child = this.children.find((id) =>
      readFileSync(`/proc/${id}/environ`, 'utf8').includes(`{"slot":${slot},`),
    );
    process.kill(child!, 'SIGKILL');
    await this.run.until(`the next shard ${slot}`, () => starts() > before);
  }

  async readiness(): Promise<{ status: number; reasons: string[]; withoutRoom?: number[] }> {
    const { status, body } = await fetchPage(this, '/readyz');
    return { status, ...JSON.parse(body) };
  }
}

/** A topic whose group of the same name hashes to `slot`. */
function groupOn(slot: number, prefix: string): string {
  const slots = new HomeSlots(SHARDS);
  for (let i = 0; ; i++)
    if (slots.ofName(`group:${prefix}${i}:${prefix}${i}`) === slot) return `${prefix}${i}`;
}

/** Creates so many mailboxes that the next ones may go to this many shards. Returns their number. */
async function fillFor(shards: number, agent: Agent): Promise<number> {
  const count = (shards - 1) * MAILBOXES_PER_SHARD;
  for (let i = 0; i < count; i++) await agent.subscribe(`filler.${i}`, () => {}, { group: 'filler' });
  return count;
}

/** Creates a group that hashes to each shard, and passes one job through each. */
async function workInGroups(agent: Agent, prefix: string): Promise<void> {
  const done = new Set<string>();
  const groups = Array.from({ length: SHARDS }, (_, slot) => groupOn(slot, prefix));
  await Promise.all(groups.map((group) => agent.subscribe(group, () => void done.add(group), { group })));
  await Promise.all(groups.map((group) => agent.publish(group, 'task', { assured: true })));
  await until('all tasks', () => done.size === SHARDS);
}

describe('the shared memory of a node', () => {
  const runs: Run[] = [];
  let tmp: string;
  let machine: string;

  function leaveFree(mib: number): void {
    writeFileSync(`${machine}/next`, String(mib * MIB));
    renameSync(`${machine}/next`, `${machine}/free`);
  }

  beforeEach(() => {
    tmp = tempDir('tmp');
    machine = tempDir('machine');
    writeFileSync(`${machine}/free.cjs`, FREE_MEMORY);
    leaveFree(1024);
  });
  afterEach(async () => {
    await closeAgents();
    await endAll(runs.splice(0));
  });

  /** `launcher` holds the arguments of `unshare`, if the node is to run under it. */
  async function start(flags: readonly string[], shards = SHARDS, launcher?: string[]): Promise<TestedNode> {
    const args = [MAIN, 'start', '--json', '--port', '0', '--shards', `${shards}`, ...flags];
    const NODE_OPTIONS = `${process.env.NODE_OPTIONS ?? ''} --require ${machine}/free.cjs`;
    const env = { TMPDIR: tmp, FLOWBUS_STOP_DELAY: '0', NODE_OPTIONS };
    const run = launcher
      ? new Run([...launcher, process.execPath, ...args], env, machine, 'unshare')
      : new Run(args, env, machine, process.execPath);
    runs.push(run);
    await run.until('ready line', () => run.lines.length > 0);
    return new TestedNode(run);
  }

  const withData = (...flags: string[]): string[] => ['--data-dir', tempDir('data'), ...flags];
  const SMALL = ['--history', '**', '--history-size', '1MiB', '--retained-size', '1MiB'];

  for (const shards of [16, MAX_SHARDS])
    it(`is little more than history and last values while 1 of ${shards} shards runs`, async () => {
      const node = await start(SMALL, shards);
      const used = node.usedMib;
      assert.ok(used < 6, `${used} MiB`);
      const agent = await join(node.ready.url);
      await agent.publish('a', 'value', { retain: true });
      const replayed = new Promise((resolve) => agent.subscribe('a', resolve, { replay: { last: 1 } }));
      await Promise.all([replayed, fetchPage(node, '/metrics'), fetchPage(node, '/v1/stats')]);
      assert.equal(node.usedMib, used);
    });

  it('has every page before a shard touches it', async () => {
    // With so little memory the rings are small.
    leaveFree(32);
    const node = await start(withData(...SMALL, '--min-shards', '2'));
    const idle = node.usedMib;
    const [sender, receiver] = await Promise.all(
      [0, 1].map((slot) => join(node.ready.url, nameOn(slot, 'a'))),
    );
    await fillFor(SHARDS, sender);
    await workInGroups(sender, 'woken');
    assert.ok(node.usedMib > idle + 10 * 0.5, 'ten more rings of each kind have their pages');
    const used = node.usedMib;
    await node.restart(3);
    let received = 0;
    const group = groupOn(3, 'woken');
    await receiver.subscribe('*', () => void received++);
    // This is several times the size of a ring, and of the history.
    const payload = new Uint8Array(32 * 1024);
    for (let i = 0; i < 256; i++) {
      await sender.publish(group, payload, { assured: true });
      await sender.publish('value', payload, { retain: true, priority: 'high' });
    }
    await until('all messages', () => received >= 512);
    assert.equal(node.usedMib, used);
  });

  for (const [kind, flags] of [
    ['alone', []],
    ['in a cluster', ['--mesh-port', '0']],
  ] as const)
    it(`cannot grow: the node serves all mailboxes with the shards it has, and says so (${kind})`, async () => {
      const node = await start(withData(...SMALL, ...flags));
      leaveFree(0);
      const agent = await join(node.ready.url);
      const fillers = await fillFor(SHARDS, agent);
      await workInGroups(agent, 'first');
      await node.restart(0);
      await until('readiness', async () => (await node.readiness().catch(() => null))?.status === 200);
      await workInGroups(await join(node.ready.url), 'second');
      assert.deepEqual((await node.readiness()).withoutRoom, [1, 2, 3]);
      assert.equal(node.run.err.match(/"SHARED_MEMORY_FULL".*shard \d cannot start/g)?.length, 3);
      await until(
        'the gauge',
        async () => (await metric(node, 'flowbus_mailboxes', 'worker="0"')) === fillers + 2 * SHARDS,
      );
    });

  it('has room again: the shard starts when the load asks for it once more', async function () {
    if (usableCores() < 2) this.skip();
    const node = await start(withData(...SMALL));
    leaveFree(0);
    // So many connections ask for a spare shard.
    for (let i = 0; i < 17; i++) await join(node.ready.url);
    await node.run.until('the warning', () => node.run.err.includes('shard 1 cannot start'));
    leaveFree(64);
    await until('the spare shard', async () => {
      // Each look is a new connection, at which the node asks for its spare.
      const { withoutRoom } = await node.readiness();
      return withoutRoom === undefined && node.run.err.includes('shard 1 is ready');
    });
    await workInGroups(await join(node.ready.url), 'later');
  });

  it('needs no room in /dev/shm, and no temporary folder', async function () {
    if (spawnSync('unshare', [...CONFINED, 'true']).status !== 0) this.skip();
    const node = await start(['--history', '**', '--min-shards', '2'], 2, CONFINED);
    const [sender, receiver] = await Promise.all(
      [0, 1].map((slot) => join(node.ready.url, nameOn(slot, 'a'))),
    );
    await sender.publish('kept', 'value', { retain: true });
    await new Promise((resolve) => receiver.subscribe('kept', resolve));
    await new Promise((resolve) => receiver.subscribe('*', resolve, { replay: { last: 1 } }));
    assert.deepEqual(readdirSync(`/proc/${node.ready.pid}/root/dev/shm`), []);
  });

  it('leaves no file and no process when its primary is killed', async () => {
    const node = await start(withData('--min-shards', '2', '--mesh-port', '0'));
    await workInGroups(await join(node.ready.url), 'job');
    await closeAgents();
    const { children } = node;
    const mapped = children.flatMap(
      (pid) => readFileSync(`/proc/${pid}/maps`, 'utf8').match(/\/dev\/shm.*/g) ?? [],
    );
    node.run.child.kill('SIGKILL');
    await until('the end of the shards', () => !children.some(isAlive));
    assert.deepEqual([mapped, readdirSync(tmp)], [[], []]);
  });
});
