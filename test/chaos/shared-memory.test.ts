/**
 * A node whose /dev/shm is small, full or cleaned. Each node has its own, in a mount namespace.
 * Skipped where none can be made.
 */
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { readdirSync, readFileSync, renameSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import type { Agent } from '../../lib/client/index.js';
import { usableCores } from '../../lib/config/cgroup.js';
import { MAX_SHARDS } from '../../lib/config/keys.js';
import { MAILBOXES_PER_SHARD } from '../../shards/stored/mailboxes/home-choice.js';
import { HomeSlots } from '../../shards/stored/mailboxes/home-slots.js';
import { closeAgents, fetchPage, join, metric, nameOn } from '../integration/broker/node.js';
import { endAll, MAIN, type Ready, Run } from '../integration/cli/run.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MIB = 1024 * 1024;
const SHARDS = 4;
const UNSHARE = ['--map-root-user', '--mount'];
/** Mounts a /dev/shm of $1 MiB, and runs the other arguments. */
const MOUNT = 'mount -t tmpfs -o "size=$1m" tmpfs /dev/shm && shift && exec "$@"';

class IsolatedNode {
  readonly run: Run;
  readonly ready: Ready;
  /** The node's /dev/shm, as this process reaches it. */
  readonly shm: string;

  constructor(run: Run) {
    this.run = run;
    this.ready = JSON.parse(run.lines[0]);
    this.shm = `/proc/${this.ready.pid}/root/dev/shm`;
  }

  get address(): Ready {
    return this.ready;
  }

  get usedMib(): number {
    const { blocks, bfree, bsize } = statfsSync(this.shm);
    return ((blocks - bfree) * bsize) / MIB;
  }

  /** Leaves this much free in /dev/shm. With none, a touch of a page that was not reserved ends in SIGBUS. */
  leaveFree(mib: number): void {
    const enter = ['--target', `${this.ready.pid}`, '--user', '--mount', '--preserve-credentials'];
    const size = (this.usedMib + mib) * MIB;
    execFileSync('nsenter', [
      ...enter,
      'mount',
      '-o',
      `remount,size=${size}`,
      '--options-mode',
      'ignore',
      '/dev/shm',
    ]);
    assert.equal(statfsSync(this.shm).bavail > 0, mib > 0);
  }

  /** Kills a shard, and resolves when its next process is ready. */
  async restart(slot: number): Promise<void> {
    const { pid } = this.ready;
    const starts = (): number => this.run.err.split(`"shard ${slot} is ready"`).length;
    await this.run.until(`shard ${slot}`, () => starts() > 1);
    const before = starts();
    const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim().split(' ');
    const child = children.find((id) =>
      readFileSync(`/proc/${id}/environ`, 'utf8').includes(`{"slot":${slot},`),
    );
    process.kill(Number(child), 'SIGKILL');
    await this.run.until(`the next shard ${slot}`, () => starts() > before);
  }

  async readiness(): Promise<{ status: number; reasons: string[]; withoutRoom?: number[] }> {
    const { status, body } = await fetchPage(this, '/readyz');
    return { status, ...JSON.parse(body) };
  }
}

/** Renames first, so that the node cannot restore a directory while it is being emptied. */
function clean(directory: string): void {
  for (const name of readdirSync(directory)) {
    renameSync(`${directory}/${name}`, `${directory}/removed`);
    rmSync(`${directory}/removed`, { recursive: true });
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

  before(function () {
    if (spawnSync('unshare', [...UNSHARE, 'sh', '-c', MOUNT, 'sh', '1', 'true']).status !== 0) this.skip();
  });
  beforeEach(() => {
    tmp = tempDir('tmp');
  });
  afterEach(async () => {
    await closeAgents();
    await endAll(runs.splice(0));
  });

  async function start(shmMib: number, flags: readonly string[], shards = SHARDS): Promise<IsolatedNode> {
    const command = [process.execPath, MAIN, 'start', '--json', '--port', '0', '--shards', `${shards}`];
    const env = { TMPDIR: tmp, FLOWBUS_STOP_DELAY: '0' };
    const args = [...UNSHARE, 'sh', '-c', MOUNT, 'sh', `${shmMib}`, ...command, ...flags];
    const run = new Run(args, env, dirname(tmp), 'unshare');
    runs.push(run);
    await run.until('ready line', () => run.lines.length > 0);
    return new IsolatedNode(run);
  }

  const withData = (...flags: string[]): string[] => ['--data-dir', tempDir('data'), ...flags];
  const SMALL = ['--history', '**', '--history-size', '1MiB', '--retained-size', '1MiB'];

  for (const shards of [16, MAX_SHARDS])
    it(`is little more than history and last values while 1 of ${shards} shards runs`, async function () {
      const node = await start(8192, SMALL, shards);
      // Half of the machine's free memory must hold the rings of all shards.
      if (node.ready.links !== 'shared-memory') this.skip();
      const used = node.usedMib;
      assert.ok(used < 6, `${used} MiB`);
      node.leaveFree(0);
      const agent = await join(node.ready.url);
      await agent.publish('a', 'value', { retain: true });
      const replayed = new Promise((resolve) => agent.subscribe('a', resolve, { replay: { last: 1 } }));
      await Promise.all([replayed, fetchPage(node, '/metrics'), fetchPage(node, '/v1/stats')]);
      assert.doesNotMatch(node.run.err, /SIGBUS/);
    });

  it('has every page that its running shards touch, also when the rest is full', async () => {
    const node = await start(64, withData(...SMALL, '--min-shards', '2'));
    const idle = node.usedMib;
    const [sender, receiver] = await Promise.all(
      [0, 1].map((slot) => join(node.ready.url, nameOn(slot, 'a'))),
    );
    await fillFor(SHARDS, sender);
    await workInGroups(sender, 'woken');
    assert.ok(node.usedMib > idle + 10 * 0.5, 'ten more rings of each kind have their pages');
    node.leaveFree(0);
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
    assert.doesNotMatch(node.run.err, /SIGBUS/);
  });

  for (const [kind, flags] of [
    ['alone', []],
    ['in a cluster', ['--mesh-port', '0']],
  ] as const)
    it(`is full: the node serves all mailboxes with the shards it has, and says so (${kind})`, async () => {
      const node = await start(64, withData(...SMALL, ...flags));
      node.leaveFree(0);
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
      assert.doesNotMatch(node.run.err, /SIGBUS/);
    });

  it('has room again: the shard starts when the load asks for it once more', async function () {
    if (usableCores() < 2) this.skip();
    const node = await start(64, withData(...SMALL));
    node.leaveFree(0);
    // So many connections ask for a spare shard.
    for (let i = 0; i < 17; i++) await join(node.ready.url);
    await node.run.until('the warning', () => node.run.err.includes('shard 1 cannot start'));
    node.leaveFree(64);
    await until('the spare shard', async () => {
      // Each look is a new connection, at which the node asks for its spare.
      const { withoutRoom } = await node.readiness();
      return withoutRoom === undefined && node.run.err.includes('shard 1 is ready');
    });
    await workInGroups(await join(node.ready.url), 'later');
  });

  for (const links of ['shared-memory', 'unix-socket'])
    it(`may be removed with the sockets directory, and shards still start and restart (${links})`, async () => {
      const node = await start(256, withData('--links', links));
      const agent = await join(node.ready.url);
      for (const prefix of ['woken', 'restarted']) {
        clean(node.shm);
        clean(tmp);
        if (prefix === 'restarted') await node.restart(2);
        await until('readiness', async () => (await node.readiness()).status === 200);
        if (prefix === 'woken') await fillFor(SHARDS, agent);
        await workInGroups(agent, prefix);
      }
      assert.equal(await metric(node, 'flowbus_restarts_total'), 1);
      assert.doesNotMatch(node.run.err, /figures/);
      await closeAgents();
      await endAll([node.run]);
      assert.deepEqual(readdirSync(tmp), []);
    });

  it('starts no shard without the sockets directory, and /readyz says 503 until that is back', async () => {
    const node = await start(256, withData());
    const agent = await join(node.ready.url);
    await fillFor(2, agent);
    // A file in the directory's place keeps the primary from restoring it.
    const [name] = readdirSync(tmp);
    await until('the obstacle', () => {
      clean(tmp);
      try {
        writeFileSync(`${tmp}/${name}`, '');
        return true;
      } catch {
        return false;
      }
    });
    const group = groupOn(1, 'g');
    // The SDK would try again for some seconds.
    const client = await JsonClient.joinAs(node.ready.url, 'asker');
    const { code } = await client.ask({ op: 'subscribe', pattern: group, group }, 'error');
    await client.leave();
    assert.equal(code, 'MAILBOX_UNAVAILABLE');
    const { status, reasons } = await node.readiness();
    assert.equal(status, 503);
    assert.match(reasons.join(), /shard 1 has not started/);
    clean(tmp);
    await until('readiness', async () => (await node.readiness()).status === 200);
    await workInGroups(agent, 'g');
  });
});
