/** What a real node takes from its cluster when it joins, and when it says that it is ready. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { delayProxy } from '../monitoring/delay-proxy.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('a node that joins', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  const servers: { close(): unknown }[] = [];
  let dir: string;
  beforeEach(() => {
    dir = tempDir('joining');
  });
  afterEach(async () => {
    await closeAgents();
    await endAll(runs.splice(0));
    for (const server of servers.splice(0)) server.close();
  });

  async function start(name: string, ...flags: string[]): Promise<Member> {
    const usual = ['--shards=1', '--mesh-port=0', '--stop-delay=0ms', `--data-dir=${name}`];
    const member = new Member(dir, runs, name, ...usual, ...flags);
    await member.start();
    return member;
  }

  const get = ({ url }: Member, path: string) =>
    fetch(url.replace('ws', 'http') + path, { signal: AbortSignal.timeout(30_000) });
  const replicasOf = async (member: Member) => (await member.nodes())[0]?.replicas;

  /** An address that accepts connections, and never answers. */
  async function silentAddress(): Promise<string> {
    const server = createServer((socket) => socket.on('error', () => {}).resume()).listen(0, '127.0.0.1');
    servers.push(server);
    await once(server, 'listening');
    return `127.0.0.1:${(server.address() as AddressInfo).port}`;
  }

  /** Starts a node that others reach with a delay of 20 ms. */
  async function startFar(name: string, ...flags: string[]): Promise<Member> {
    const port = await freePort();
    const proxy = await delayProxy(port, 20);
    servers.push(proxy);
    return start(name, `--mesh-port=${port}`, `--mesh-announce=${proxy.address}`, ...flags);
  }

  it('takes the replicas of its cluster, and keeps them until it gets its own', async () => {
    const a = await start('a', '--replicas=2');
    let b = await start('b', `--join=${a.address}`);
    assert.equal(await replicasOf(b), 2);
    assert.doesNotMatch(b.run!.err, /starts again/);
    const agent = await join(b.url, 'worker');
    for (let n = 0; n < 8; n++) await agent.subscribe(`job.${n}`, () => {}, { group: 'g' });
    await until('a copy of each mailbox', async () => {
      const [own, other] = await b.nodes();
      return own.copies! > 0 && other.copies! > 0 && own.copies! + other.copies! === 8;
    });
    await closeAgents();
    await Promise.all([a.kill(), b.kill()]);
    await b.start();
    assert.equal(await replicasOf(b), 2);
    await b.kill();
    b = await start('b', '--replicas=1');
    await start('a', `--join=${b.address}`);
    await until('a warning', () => /replicas is 1 on b/.test(b.run!.err));
    assert.equal(await replicasOf(b), 1);
  });

  it('takes them too if it has started before its cluster', async () => {
    const a = await start('a');
    const agent = await join(a.url, 'early');
    const isBack = new Promise((resolve) => agent.on('reconnect', resolve));
    await start('b', '--replicas=2', `--join=${a.address}`);
    await isBack;
    await until('replicas 2', async () => (await replicasOf(a)) === 2);
    await until('readiness', async () => (await get(a, '/readyz')).ok);
  });

  it('starts with one shard, although it may get copies', async () => {
    const a = await start('a', '--replicas=2', '--shards=2', '--log-level=info');
    const b = await start('b', `--join=${a.address}`, '--shards=2', '--log-level=info');
    for (const { run } of [a, b]) {
      await until('the line about listening', () => /listening on.*\n/.test(run!.err));
      assert.equal(JSON.parse(run!.err.match(/.*listening on.*/)![0]).live, 1);
    }
  });

  it('has all last values when it is ready', async () => {
    const COUNT = 20_000;
    const a = await startFar('a');
    const publisher = await join(a.url, 'publisher');
    for (let n = 0; n < COUNT; n++)
      if (!publisher.publish(`state.${n}`, 'x'.repeat(500), { retain: true })) await publisher.drained();
    await publisher.flush();
    await closeAgents();
    const b = await start('b', `--join=${a.address}`);
    await until('readiness', async () => (await get(b, '/readyz')).ok);
    await a.kill();
    const reader = await join(b.url, 'reader');
    for (let n = 399; n < COUNT; n += 400) assert.notEqual(await reader.last(`state.${n}`), null);
  });

  it('sends the headers of an event stream once the other nodes know its patterns', async () => {
    const a = await startFar('a');
    const b = await startFar('b', `--join=${a.address}`);
    await untilComplete([a, b]);
    const publisher = await join(a.url, 'publisher');
    const { body } = await get(b, '/v1/subscribe?pattern=page');
    publisher.publish('page', 'hello');
    let text = '';
    for await (const bytes of body!) {
      text += Buffer.from(bytes);
      if (text.includes('hello')) break;
    }
    assert.match(text, /hello/);
  });

  it('does not wait for a silent address once it has met the nodes of its last run', async () => {
    const a = await start('a');
    const { run } = await start('b', `--join=${a.address}`);
    run!.child.kill();
    await run!.ended;
    const b = await start('b', `--join=${a.address},${await silentAddress()}`);
    assert.equal((await get(b, '/readyz')).status, 200);
    assert.doesNotMatch(b.run!.err, /do not answer/);
  });

  it('is not ready while it refuses assured messages (long)', async () => {
    const a = await start('a', `--join=${await silentAddress()}`);
    const response = await get(a, '/readyz');
    assert.equal(response.status, 503);
    assert.match(await response.text(), /assured/);
    servers.pop()!.close();
    await until('readiness', async () => (await get(a, '/readyz')).ok);
  });
});
