/** What agents and operators see when nodes with `replicas: 2` are alone, cut off, or lost for good. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer } from 'node:net';
import type { Agent } from '../../lib/client/index.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { freePort, Member } from '../integration/member.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { PairLines } from './pair-lines.js';

const PATIENT = { limit: 60_000 };
const FLAGS = ['--shards=1', '--replicas=2', '--announce=auto', '--resume-window=30s', '--stop-delay=0ms'];

function request({ url }: Member, path: string, method = 'GET'): Promise<Response> {
  return fetch(url.replace('ws', 'http') + path, { method });
}

function untilReadyz(member: Member, status: number): Promise<void> {
  const holds = async () => (await request(member, '/readyz')).status === status;
  return until(`${status} from ${member.name}`, holds, PATIENT);
}

async function flowbus({ url }: Pick<Member, 'url'>, line: string, exit = 0): Promise<Command> {
  const command = new Command(line.split(' '), url);
  assert.equal(await command.exit(), exit, command.err);
  return command;
}

/** Collects the URLs to which the agent reconnects. */
function movesOf(agent: Agent): string[] {
  const urls: string[] = [];
  agent.on('reconnect', ({ url }) => urls.push(new URL(url).origin));
  return urls;
}

describe('a first node with replicas 2', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  let lone: Member;
  let serving: Member;

  before(async () => {
    const dir = tempDir('lone');
    lone = new Member(dir, runs, 'lone', ...FLAGS, '--data-dir=lone', '--mesh-port=0');
    serving = new Member(dir, runs, 'serving', '--shards=1', '--data-dir=serving', '--mesh-port=0');
    await Promise.all([lone.start(), serving.start()]);
  });
  afterEach(closeAgents);
  after(() => endAll(runs));

  it('prints its URL, is healthy, and says why it is not ready', async () => {
    assert.equal((await request(lone, '/healthz')).status, 200);
    assert.equal((await request(lone, '/readyz')).status, 503);
    const client = await JsonClient.join(lone.url, { addresses: true });
    await until('the same reason in all places', async () => {
      const { reasons } = (await (await request(lone, '/readyz')).json()) as { reasons: string[] };
      const told = [(await lone.nodes())[0]?.trouble, client.all('addresses').at(-1)?.trouble];
      return told.every((trouble) => trouble !== undefined && trouble === reasons[0]);
    });
    client.socket.close();
    assert.match((await flowbus(lone, 'cluster')).err, /lone is not ready: /);
  });

  it('keeps an agent connected until its load balancer has a better node', async () => {
    let target = lone;
    let connections = 0;
    const balancer = createServer((near) => {
      connections++;
      const far = connect(Number(new URL(target.url).port), '127.0.0.1');
      near.on('error', () => far.destroy()).pipe(far);
      far.on('error', () => near.destroy()).pipe(near);
    }).listen(0, '127.0.0.1');
    try {
      await once(balancer, 'listening');
      const agent = await join(`ws://127.0.0.1:${(balancer.address() as AddressInfo).port}`);
      const moves = movesOf(agent);
      const heard: string[] = [];
      await agent.subscribe('news', (message) => void heard.push(message.text()));
      await until('two searches', () => connections >= 3);
      await flowbus(lone, 'pub news here');
      await until('the live message', () => heard.includes('here'));
      assert.equal(moves.length, 0);
      target = serving;
      await until('the move', () => moves.length === 1, PATIENT);
      await flowbus(serving, 'pub news there');
      await until('the message on the other node', () => heard.includes('there'));
    } finally {
      balancer.close();
    }
  });

  it('loses its agents to their next URL, except those that do not reconnect', async () => {
    const urls = [lone.url, serving.url];
    const staying = await join(urls, { reconnect: false });
    const moves = movesOf(await join(urls, { learnAddresses: false }));
    runs.push(new Run(['work', 'echo', '--exec', 'cat'], { FLOWBUS_URL: urls.join() }));
    await until('the move', () => moves.length > 0);
    assert.deepEqual(moves, [serving.url]);
    const { out } = await flowbus({ url: urls.join() }, 'task run echo hello --wait-for-worker');
    assert.match(out, /hello/);
    await staying.subscribe('news', () => {});
  });

  it('refuses to declare a node lost that is alive, unknown or badly named, and so does replicas 1', async () => {
    for (const query of ['', 'node=', `node=${'x'.repeat(300)}`, 'node=a&dryRun=1', 'node=a&dry=true'])
      assert.equal((await request(lone, `/v1/cluster/lost?${query}`, 'POST')).status, 400, query);
    assert.equal((await request(lone, '/v1/cluster/lost?node=lone', 'POST')).status, 409);
    for (const member of [lone, serving])
      assert.match(
        (await flowbus(member, 'cluster declare-lost nobody --yes', 1)).err,
        /CANNOT_DECLARE_LOST/,
      );
  });
});

describe('three nodes with replicas 2', function () {
  this.timeout(180_000);
  const runs: Run[] = [];
  const ports = new Map<string, number>();
  let lines: PairLines;
  let dir: string;
  let [a, b, c]: Member[] = [];

  async function add(name: string): Promise<Member> {
    const port = await freePort();
    const flags = [`--data-dir=${name}`, `--mesh-port=${port}`, ...(await lines.flagsOf(name, ports))];
    const member = new Member(dir, runs, name, ...FLAGS, ...flags);
    await member.start();
    ports.set(name, port);
    return member;
  }

  async function untilWhole(): Promise<void> {
    for (const member of [a, b, c]) {
      const whole = async () => (await member.nodes()).filter((one) => one.uncopied === 0 && !one.trouble);
      await until('three nodes that serve', async () => (await whole()).length === 3, PATIENT);
      await untilReadyz(member, 200);
    }
  }

  beforeEach(async () => {
    dir = tempDir('lost');
    lines = new PairLines();
    ports.clear();
    [a, b, c] = [await add('a'), await add('b'), await add('c')];
    await untilWhole();
  });
  afterEach(async () => {
    await closeAgents();
    await endAll(runs.splice(0));
    lines.close();
  });

  it('move a busy worker, a following command and a new agent away from a node that is cut off', async () => {
    const worker = await join(c.url, 'worker');
    const moves = movesOf(worker);
    const ends: ((result: string) => void)[] = [];
    await worker.work('slow', () => new Promise<string>((resolve) => ends.push(resolve)));
    const asker = new Run(['task', 'run', 'slow', 'go', '--json'], {
      FLOWBUS_URL: `${c.url},${a.url}`,
    });
    runs.push(asker);
    await until('the handler', () => ends.length === 1 && asker.out.includes('begin'));
    await untilWhole();

    for (const other of 'ab') lines.cut('c', other);
    await untilReadyz(c, 503);
    const lateMoves = movesOf(await join(c.url));
    await until('both moves', () => moves.length > 0 && lateMoves.length > 0, PATIENT);
    ends[0]('first attempt');
    await until(
      () => `the result: ${asker.err}`,
      () => asker.out.includes('first attempt'),
      PATIENT,
    );
    assert.match(asker.err, /this node /, 'the trouble ends the stream, and no time limit');
    for (const urls of [moves, lateMoves]) assert.ok([a.url, b.url].includes(urls.join()), urls.join());

    for (const other of 'ab') lines.heal('c', other);
    await untilReadyz(c, 200);
  });

  it('name a broken link once, and do not recommend the end that gives way', async () => {
    const client = await JsonClient.join(a.url, { addresses: true });
    lines.cut('b', 'c');
    await until(
      'an end that gives way',
      async () => (await a.nodes()).some(({ trouble }) => trouble),
      PATIENT,
    );
    const { node, announce } = (await a.nodes()).find(({ trouble }) => trouble)!;
    await untilReadyz(node === 'b' ? b : c, 503);
    await until(
      'a list without it',
      () => !(client.all('addresses').at(-1)!.urls as string[]).includes(announce!),
    );
    client.socket.close();
    assert.equal((await flowbus(a, 'cluster')).err.match(/The link between b and c is broken/g)?.length, 1);
    const { err } = await flowbus(a, 'cluster --json');
    assert.equal(err.match(/"event":"broken-link","nodes":\["b","c"\]/g)?.length, 1);
  });

  it('go on with their tasks when two are declared lost, and a new one joins', async () => {
    const agent = await join(a.url, 'agent');
    const capabilities = Array.from({ length: 8 }, (_, i) => `skill-${i}`);
    const submit = (capability: string) => agent.task({ capability }, capability, { waitForWorker: true });
    const tasks = await Promise.all(capabilities.map(submit));
    await untilWhole();
    await Promise.all([b.kill(), c.kill()]);
    const awaited = async () => (await a.nodes()).filter((one) => one.waiting && one.state === 'dead').length;
    await until('waiting mailboxes', async () => (await awaited()) === 2, PATIENT);
    assert.match((await flowbus(a, 'cluster')).err, /8 mailboxes wait for b\..*cluster declare-lost b/);

    const dry = await flowbus(a, 'cluster declare-lost b c', 1);
    assert.match(dry.out, /capability:skill-.*Erase the data directory/s);
    assert.match(dry.err, /--yes/);
    assert.equal(await awaited(), 2);
    const { resumed, emptied } = JSON.parse((await flowbus(a, 'cluster declare-lost b c --yes --json')).out);
    assert.ok(resumed.count > 0);
    assert.equal(resumed.count + emptied.count, 8);

    for (const name of 'bc') ports.delete(name);
    await add('d');
    await untilReadyz(a, 200);
    for (const [i, capability] of capabilities.entries()) {
      await agent.work(capability, (task) => task.text());
      assert.equal((await (await submit(capability)).result()).text(), capability);
      if (resumed.names.includes(`capability:${capability}`))
        assert.equal((await tasks[i].result()).text(), capability);
    }
    assert.equal(await awaited(), 0);
  });
});
