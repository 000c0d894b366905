/** Busy askers and workers move to the node of their mailbox, on three nodes with TLS and tokens. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Agent, ConnectOptions } from '../../lib/client/index.js';
import type { ClientSession } from '../../lib/client/session.js';
import { issueToken } from '../../lib/security/token.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member } from '../integration/member.js';
import { SECRET, tokenFor } from '../integration/security/secured.js';
import { Authority } from '../support/certificates.js';
import { closeSockets, openSocket, SUBPROTOCOL } from '../support/sockets.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { descendantsOf, signalAll } from './process-tree.js';

const PATIENT = { limit: 90_000 };
const LOOPS = 8;
const MAX_CONNECTIONS = 64;

/** Short tasks one after the other, beside a long one that streams its text. */
class Load {
  done = 0;
  readonly #runs = new Map<string, number[]>();
  readonly #loops: Promise<void>[] = [];
  #written = '';
  #read = '';
  #isOver = false;

  async work(worker: Agent, capability: string): Promise<void> {
    const options = { concurrency: 2 * LOOPS };
    await worker.work(
      capability,
      async (task) => {
        const [name] = task.text().split(' ');
        this.#runs.getOrInsert(name, []).push(task.attempt);
        for (let n = 0; name === 'long' && !this.#isOver; n++) {
          this.#written += `${n} `;
          await task.write(`${n} `);
          await sleep(2);
        }
        return task.text();
      },
      options,
    );
  }

  async ask(asker: Agent, capability: string, loops = LOOPS): Promise<void> {
    const long = await asker.task({ capability }, 'long');
    const follow = async (): Promise<void> => {
      for await (const step of long) if (step.kind === 'text') this.#read += step.text;
    };
    const loop = async (_: unknown, number: number): Promise<void> => {
      for (let n = 0; !this.#isOver; n++, this.done++) {
        // The tasks of one loop travel in parts.
        const input = `${number}-${n} ${'x'.repeat(number === 0 ? 100_000 : 10)}`;
        assert.equal((await (await asker.task({ capability }, input)).result()).text(), input);
      }
    };
    this.#loops.push(follow(), ...Array.from({ length: loops }, loop));
    for (const one of this.#loops) one.catch(() => {});
  }

  async goesOn(): Promise<void> {
    const [done, read] = [this.done + (this.#loops.length > 1 ? 100 : 0), this.#read.length];
    await until('further results and text', () => this.done >= done && this.#read.length > read, PATIENT);
  }

  /** Asserts that no call has failed, and that the text is whole. Returns the attempts of each task's runs. */
  async end(): Promise<Set<string>> {
    await this.goesOn().finally(() => this.stop());
    await Promise.all(this.#loops);
    assert.equal(this.#read, this.#written);
    assert.deepEqual(this.#runs.get('long'), [1]);
    return new Set(this.#runs.values().map(String));
  }

  stop(): void {
    this.#isOver = true;
  }
}

describe('busy agents on three nodes with TLS', function () {
  this.timeout(240_000);
  const runs: Run[] = [];
  /** Each node has an authority of its own, so an agent can distrust one. */
  const authorities = new Map<Member, Authority>();
  let members: Member[];
  let home: Member;
  let others: Member[];
  let load: Load;
  let capability: string;
  let tests = 0;

  before(async () => {
    const dir = tempDir('invitations');
    const ports = await Promise.all([freePort(), freePort(), freePort()]);
    members = ports.map((port, i) => {
      const authority = new Authority();
      const { tlsCertFile, tlsKeyFile } = authority.issue().files;
      const flags = [
        ...['--shards=2', '--announce=auto', '--resume-window=30s', '--fsync=interval', `--data-dir=n${i}`],
        ...[`--max-connections=${MAX_CONNECTIONS}`, '--hello-timeout=5min'],
        ...[`--tls-cert-file=${tlsCertFile}`, `--tls-key-file=${tlsKeyFile}`],
        ...[`--auth-secret=${SECRET}`, `--mesh-secret=${SECRET}`, `--mesh-port=${port}`],
        ...ports.filter((other) => other !== port).map((other) => `--join=127.0.0.1:${other}`),
      ];
      const member = new Member(dir, runs, `n${i}`, ...flags);
      authorities.set(member, authority);
      return member;
    });
    await Promise.all(members.map((member) => member.start()));
  });
  beforeEach(async () => {
    load = new Load();
    capability = `work-${++tests}`;
    await command('cluster', 'wait', '--nodes', '3');
    const founder = await enter(members[0], 'founder');
    await founder.work(capability, () => {});
    await founder.close();
    await command('cluster', 'wait', '--nodes', '3');
    const { node } = (await command('mailbox', 'ls')).find(({ name }) => name === `capability:${capability}`);
    home = members.find(({ name }) => name === node)!;
    others = members.filter((member) => member !== home);
  });
  afterEach(async () => {
    load.stop();
    await Promise.all([closeAgents(), closeSockets()]);
  });
  after(() => endAll(runs));

  async function command(...words: string[]) {
    const token = await tokenFor('admin', { admin: true });
    const flags = ['--json', '--ca-file', authorities.get(members[0])!.caFile, '--token', token];
    const run = new Command([...words, ...flags], members[0].url);
    assert.equal(await run.exit(), 0, run.err);
    return run.lines.map((line) => JSON.parse(line));
  }

  /** `tokens` counts the calls of its token function. Each invitation that it considers makes one. */
  async function enter(member: Member, name: string, options: ConnectOptions = {}, secret = () => SECRET) {
    const agentId = `${name}-${tests}`;
    const ca = [...authorities.values()].map((authority) => authority.ca).join('');
    const seen = { tokens: 0, breaks: 0, events: [] as string[] };
    const grant = { capabilities: [capability], send: { capabilities: [capability] } };
    const token = (): Promise<string> => {
      seen.tokens++;
      return issueToken(secret(), agentId, { grant });
    };
    const agent = await join(member.url, { agentId, token, ca, ...options });
    for (const event of ['disconnect', 'reconnect', 'error'] as const)
      agent.on(event, () => seen.events.push(event));
    const watched = Object.assign(agent, { seen, onBreak: (): void => {} });
    // A move has no event, and a test must act between its two connections.
    const { session } = agent as unknown as { session: ClientSession };
    const onLost = session.onLost.bind(session);
    session.onLost = (ending) => {
      onLost(ending);
      if (seen.breaks++ === 0) watched.onBreak();
    };
    return watched;
  }

  function untilAtHome(agent: Agent): Promise<void> {
    return until(`${agent.agentId} on the home`, () => agent.connected && agent.node === home.name, PATIENT);
  }

  it('move to their mailbox without a failed call, a second run or lost text', async () => {
    const [worker, asker] = [await enter(others[0], 'worker'), await enter(others[1], 'asker')];
    let query: Promise<unknown[]> | undefined;
    asker.onBreak = () => {
      query = asker.agents({ id: asker.agentId });
    };
    await load.work(worker, capability);
    await load.ask(asker, capability);
    await untilAtHome(worker);
    await untilAtHome(asker);
    assert.equal((await query)?.length, 1);
    assert.deepEqual(await load.end(), new Set(['1']));
    for (const { seen } of [worker, asker]) assert.deepEqual(seen, { tokens: 2, breaks: 1, events: [] });
  });

  it('move if they only follow text, and then stay in a rebalance', async () => {
    const follower = await enter(others[0], 'follower');
    await load.work(await enter(home, 'worker'), capability);
    await load.ask(follower, capability, 0);
    await untilAtHome(follower);
    await load.goesOn();
    const { moved, stayed } = (await command('cluster', 'rebalance')).at(-1).agents;
    assert.deepEqual([moved, stayed], [0, 1]);
    await load.end();
  });

  it('stay if they listen for live messages, or learn no addresses', async () => {
    const listener = (await enter(others[0], 'listener')).on('message', () => {});
    const pinned = await enter(others[0], 'pinned', { learnAddresses: false });
    const witness = await enter(others[1], 'witness');
    await load.work(listener, capability);
    await load.ask(pinned, capability);
    await load.goesOn();
    // It gets busy later than the others, so they have had their invitations when it has moved.
    while (witness.node !== home.name)
      await Promise.all(
        Array.from({ length: LOOPS }, () => witness.task({ capability }, crypto.randomUUID())),
      );
    assert.deepEqual(await load.end(), new Set(['1']));
    assert.deepEqual([listener.seen.breaks, pinned.seen.breaks], [0, 0]);
  });

  it('stay connected if they distrust its certificate, or if their token would be refused', async () => {
    const worker = await enter(others[0], 'worker', { ca: authorities.get(others[0])!.ca });
    let secret = SECRET;
    const asker = await enter(others[1], 'asker', {}, () => secret);
    secret = `another ${SECRET}`;
    await load.work(worker, capability);
    await load.ask(asker, capability);
    await until('two invitations each', () => worker.seen.tokens > 2 && asker.seen.tokens > 2, PATIENT);
    assert.deepEqual(await load.end(), new Set(['1']));
    for (const { seen } of [worker, asker]) assert.deepEqual([seen.breaks, seen.events], [0, []]);
  });

  it('stay connected while its node is full, and move when it has room', async () => {
    const { ca } = authorities.get(home)!;
    const opens = (): Promise<boolean> =>
      once(openSocket(home.url, [SUBPROTOCOL], { ca }), 'open').then(
        () => true,
        () => false,
      );
    while (await opens());
    const [worker, asker] = [await enter(others[0], 'worker'), await enter(others[1], 'asker')];
    await load.work(worker, capability);
    await load.ask(asker, capability);
    await until('an invitation', () => worker.seen.tokens > 1, PATIENT);
    await load.goesOn();
    assert.equal(worker.seen.breaks, 0);
    await closeSockets();
    await untilAtHome(worker);
    assert.deepEqual(await load.end(), new Set(['1']));
  });

  it('keep their running tasks if that node is killed during the move', async () => {
    const worker = await enter(others[0], 'worker');
    const asker = await enter(others[1], 'asker', { learnAddresses: false });
    const processes = [home.pid, ...descendantsOf(home.pid)];
    worker.onBreak = () => signalAll(processes, 'SIGKILL');
    await load.work(worker, capability);
    await load.ask(asker, capability);
    await until('the move', () => worker.seen.breaks > 0, PATIENT);
    await home.run!.ended;
    await load.goesOn();
    assert.notEqual(worker.node, home.name);
    // A failover may count an attempt that no worker has begun.
    for (const attempts of await load.end()) assert.match(attempts, /^\d+$/);
  });
});
