/** The limit `stored` of the rights file, on four shards and on two nodes. */
import assert from 'node:assert/strict';
import type { Agent } from '../../lib/client/index.js';
import { mailboxName } from '../../lib/mailbox.js';
import type { Grant } from '../../lib/security/grant.js';
import { BatchReader, Found } from '../../lib/wire/batch.js';
import { Encoding, FrameType } from '../../lib/wire/frame.js';
import { type PayloadCall, payloadFrame, readPayloadAnswer } from '../../lib/wire/payload-calls.js';
import { heaviest } from '../../shards/live/control/rendezvous.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, isLive, nameOn, pidOf } from '../integration/broker/node.js';
import { RawAgent } from '../integration/broker/raw-agent.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member } from '../integration/member.js';
import { counted, range } from '../integration/security/arrivals.js';
import {
  ADMIN,
  type Bus,
  ChangingFile,
  call,
  joinWith,
  jsonWith,
  outcomeOf,
  SECRET,
  startSecured,
  tokenFor,
} from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const ALL: Grant = { publish: ['**'], subscribe: ['**'], groups: ['*'], send: { agents: ['*'] } };
/** Four of these fit into `FOUR`, with their headers and the marks of tasks. */
const JOB = new Uint8Array(10_000);
const FOUR = { stored: '44KiB' };
const LIMITS = {
  agents: { 'few-*': FOUR, 'large-*': { stored: '1MiB' } },
  types: { team: FOUR, lasting: FOUR, far: FOUR },
};
const REFUSAL = { code: 'MAILBOX_FULL', message: /the limit `stored`/ };

let serial = 0;

/** Creates a group without members, which keeps the messages on the topic `group`. */
async function keep(bus: Bus, group = `group-${++serial}`): Promise<string> {
  const keeper = await joinWith(bus, `keeper-${++serial}`);
  await (await keeper.subscribe(group, () => {}, { group })).unsubscribe();
  return group;
}

function store(agent: Agent, topic: string, payload = JOB): Promise<unknown> {
  return agent.publish(topic, payload, { assured: true });
}

async function untilStored(agent: Agent, topic: string, payload = JOB): Promise<void> {
  await until('room', async () => (await outcomeOf(store(agent, topic, payload))) === 'ok');
}

async function consume(bus: Bus, group: string): Promise<void> {
  const consumer = await joinWith(bus, `consumer-${++serial}`);
  await consumer.subscribe(group, (message) => void message.ack(), { group });
}

async function admin(bus: Bus, request: string): Promise<Record<string, unknown>> {
  const { status, body } = await call(bus, await tokenFor('admin', ADMIN), request);
  assert.equal(status, 200, JSON.stringify(body));
  return body;
}

async function jobsIn(bus: Bus, group: string): Promise<number> {
  const { jobs } = await admin(bus, `GET /v1/mailboxes/${mailboxName('group', group, group)}/jobs`);
  return (jobs as unknown[]).length;
}

describe('the limit stored on one node', () => {
  let node: RunningNode;
  let file: ChangingFile;
  let dataDir: string;

  const start = async (): Promise<void> => {
    node = await startSecured({ rightsFile: file.path, dataDir });
  };

  /** Four groups, by the shard of their mailbox. */
  async function onEachShard(): Promise<string[]> {
    const found = new Map<number, string>();
    while (found.size < 4) {
      const group = await keep(node);
      const { mailboxes } = await admin(node, 'GET /v1/mailboxes?limit=500');
      const { shard } = (mailboxes as { name: string; shard: number }[]).find(
        ({ name }) => name === mailboxName('group', group, group),
      )!;
      found.set(shard, group);
    }
    return range(4).map((slot) => found.get(slot)!);
  }

  before(async () => {
    file = new ChangingFile({ limits: LIMITS });
    dataDir = tempDir('stored');
    await start();
  });
  afterEach(closeAgents);
  after(() => node.stop());

  it('bounds an agent over all shards and doors, and gives the bytes back with an ack or a purge', async () => {
    const groups = await onEachShard();
    const agent = await joinWith(node, 'few-doors');
    for (const group of groups) await store(agent, group);
    for (const group of groups) await assert.rejects(store(agent, group), REFUSAL);
    assert.equal(await counted(node, 'limit_refusals_total{limit="stored"'), 4);
    await store(await joinWith(node, 'few-other'), groups[0]);

    const token = await tokenFor('few-doors', ALL);
    const posted = await call(node, token, `POST /v1/publish/${groups[0]}?assured=true`, 'x'.repeat(10_000));
    assert.equal(posted.status, 429);
    assert.match(JSON.stringify(posted.body), REFUSAL.message);

    await consume(node, groups[1]);
    await untilStored(agent, groups[0]);
    await assert.rejects(store(agent, groups[0]), REFUSAL);
    await admin(node, `DELETE /v1/mailboxes/${mailboxName('group', groups[2], groups[2])}?force=true`);
    await untilStored(agent, groups[0]);

    await agent.close();
    const json = await jsonWith(node, 'few-doors');
    json.send({ op: 'publish', topic: groups[3], data: 'x'.repeat(10_000), assured: true, ref: 7 });
    assert.match(JSON.stringify(await json.next('error', 7)), REFUSAL.message);
    await json.leave();
  });

  it('stores no message of a burst beyond the limit, and counts each mailbox of a message', async () => {
    const group = await keep(node);
    const agent = await joinWith(node, 'few-burst');
    const outcomes = await Promise.all(range(20).map(() => outcomeOf(store(agent, group))));
    assert.deepEqual(outcomes, [...Array(4).fill('ok'), ...Array(16).fill('MAILBOX_FULL')]);

    const twice = await joinWith(node, 'few-twice');
    const topic = await keep(node);
    await (await twice.subscribe(topic, () => {}, { group: 'second' })).unsubscribe();
    for (const _ of range(2)) await store(twice, topic);
    await assert.rejects(store(twice, topic), REFUSAL);
  });

  it('drops the live messages that a group would store beyond the limit', async () => {
    const group = await keep(node);
    const agent = await joinWith(node, 'few-live');
    for (const _ of range(6)) agent.publish(group, JOB);
    agent.publish(group, 'This small one fits.');
    await until('the last message', async () => (await jobsIn(node, group)) >= 5);
    await assert.rejects(store(agent, group), REFUSAL);
    assert.equal(await jobsIn(node, group), 5);
  });

  it('gives the bytes back when a job expires, and replays its letter beyond the limit', async () => {
    const group = await keep(node);
    const agent = await joinWith(node, 'few-expiring');
    await agent.publish(group, JOB, { assured: true, ttl: 1 });
    for (const _ of range(4)) await untilStored(agent, group);
    await until('the replay', async () => {
      await admin(node, `POST /v1/dead-letters/replay?topic=${group}`);
      return (await jobsIn(node, group)) === 5;
    });
  });

  it('refuses an ask at once, and never a result', async () => {
    const worker = await joinWith(node, 'few-worker');
    const asker = await joinWith(node, 'few-asker');
    const group = await keep(node);
    for (const _ of range(4)) await store(worker, group);
    let open: () => void;
    const opened = new Promise<void>((resolve) => (open = resolve));
    await worker.work(() => opened.then(() => JOB));
    const tasks = await Promise.all(range(4).map(() => asker.task('few-worker', JOB)));
    await assert.rejects(asker.task('few-worker', JOB), REFUSAL);
    open!();
    for (const task of tasks) assert.equal((await task.result()).payload.length, JOB.length);
    await untilStored(asker, group);
  });

  it('counts a large job or ask once, and refuses one before its parts are stored', async () => {
    const large = new Uint8Array(400_000);
    const group = await keep(node);
    const agent = await joinWith(node, 'large-sender');
    const worker = await joinWith(node, 'few-answering');
    await (await worker.work(() => large)).stop();
    await store(agent, group, large);
    const task = await agent.task('few-answering', large);
    const stored = () => counted(node, 'mailbox_stored_total');
    const before = await stored();
    await assert.rejects(store(agent, group, large), REFUSAL);
    await assert.rejects(agent.task('few-answering', large), REFUSAL);
    assert.equal(await stored(), before);
    await worker.work(() => large);
    assert.equal((await task.result()).payload.length, large.length);
    await untilStored(agent, group, large);
    await assert.rejects(store(agent, group, large), REFUSAL);
    await consume(node, group);
    await untilStored(agent, group, new Uint8Array(1_000_000));
  });

  it('counts parts that no stand-in claims, until their mailbox is gone', async () => {
    const [group, other] = [await keep(node), await keep(node)];
    const agentId = 'few-sharing';
    const raw = await RawAgent.join(`${node.url}/?agentId=${agentId}`, {
      agentId,
      token: await tokenFor(agentId),
    });
    const ask = (question: PayloadCall): Promise<string> =>
      new Promise((resolve) => {
        const reference = ++serial;
        raw.socket.on('message', (data: Buffer) => {
          const reader = new BatchReader();
          reader.open(data, 0, data.length, data.length);
          while (reader.next() === Found.frame) {
            if (reader.sequence !== reference) continue;
            if (reader.type === FrameType.error) resolve(data.toString());
            else resolve(readPayloadAnswer(data, reader.payloadStart, reader.end).address ?? 'ok');
          }
        });
        raw.socket.send(payloadFrame(reference, question));
      });
    const share = async (topic: string): Promise<string> => {
      const data = new Uint8Array(30_000);
      const { length } = data;
      const address = await ask({
        call: 'open',
        encoding: Encoding.bytes,
        size: length,
        length,
        isPacked: false,
      });
      await ask({ call: 'put', address, offset: 0, data });
      return ask({ call: 'share', address, topic, assured: true, delayed: false });
    };
    assert.equal(await share(group), 'ok');
    assert.match(await share(other), REFUSAL.message);
    await admin(node, `DELETE /v1/mailboxes/${mailboxName('group', group, group)}?force=true`);
    await until('room', async () => (await share(other)) === 'ok');
    raw.socket.close();
  });

  it('lets the agents of a fixed type share its limit, and no agent that only claims the type', async () => {
    const group = await keep(node);
    const [one, two] = await Promise.all(
      [0, 1].map((slot) => joinWith(node, nameOn(slot, 'member', 4), { ...ALL, type: 'team' })),
    );
    for (const agent of [one, two, one]) await store(agent, group);
    const token = await tokenFor('script', { ...ALL, type: 'team' });
    const post = () => call(node, token, `POST /v1/publish/${group}?assured=true`, 'x'.repeat(10_000));
    assert.notEqual((await post()).status, 429);
    assert.equal((await post()).status, 429);
    await one.close();
    await assert.rejects(store(two, group), REFUSAL);
    await store(await joinWith(node, 'stranger', undefined, { agentType: 'team' }), group);
  });

  it('applies a changed file to the messages that are stored already', async () => {
    const [first, second] = await onEachShard();
    const agent = await joinWith(node, 'few-changed');
    for (const _ of range(4)) await store(agent, first);
    file.write({});
    await untilStored(agent, second);
    await untilStored(agent, first);
    // The small message gets in until the new limit is in force.
    file.write({ limits: { agents: { 'few-*': { stored: '55KiB' } } } });
    const small = new Uint8Array(1);
    await until('the limit', async () => (await outcomeOf(store(agent, second, small))) === 'MAILBOX_FULL');
    file.write({ limits: { ...LIMITS, agents: { 'few-*': { stored: '1MiB' } } } });
    await untilStored(agent, second);
  });

  it('counts the jobs of an offline agent for its type after a kill and after a restart', async () => {
    const groups = await onEachShard();
    const member = (slot: number, name: string) =>
      joinWith(node, nameOn(slot, name, 4), { ...ALL, type: 'lasting' });
    const gone = await member(0, 'gone');
    for (const _ of range(4)) await store(gone, groups[1]);
    await closeAgents();

    const killed = pidOf(node, 1);
    process.kill(killed, 'SIGKILL');
    await until('the new shard', () => isLive(node, 1) && pidOf(node, 1) !== killed);
    await untilRefused(await member(2, 'later'), groups[2]);

    await closeAgents();
    await node.stop();
    await start();
    // A shard takes connections only once it has the rights file.
    const later = await member(1, 'later');
    await untilRefused(later, groups[1]);
    await untilRefused(await member(3, 'later'), groups[3]);
    await consume(node, groups[1]);
    await untilStored(later, groups[3]);
  });
});

/** Right after a start, a shard may not know all mailboxes yet. */
async function untilRefused(agent: Agent, topic: string): Promise<void> {
  let outcome = '';
  await until('an answer', async () => {
    outcome = await outcomeOf(store(agent, topic));
    return outcome !== 'MAILBOX_UNAVAILABLE';
  });
  assert.equal(outcome, 'MAILBOX_FULL');
}

describe('the limit stored on two nodes', () => {
  const runs: Run[] = [];
  let a: Member;
  let b: Member;

  function keepOn(member: Member): Promise<string> {
    const isThere = (group: string) =>
      heaviest(mailboxName('group', group, group), ['a', 'b']) === member.name;
    for (;;) if (isThere(`group-${++serial}`)) return keep(a, `group-${serial}`);
  }

  async function start(replicas: number): Promise<void> {
    const dir = tempDir('stored-nodes');
    const seed = await freePort();
    const flags = (name: string) => [
      ...['--data-dir', name, '--shards', '1', '--replicas', String(replicas)],
      ...['--rights-file', new ChangingFile({ limits: LIMITS }).path],
      ...['--auth-secret-file', new ChangingFile(SECRET).path],
      ...['--mesh-secret', SECRET],
    ];
    a = new Member(dir, runs, 'a', ...flags('a'), '--mesh-port', String(seed));
    b = new Member(dir, runs, 'b', ...flags('b'), '--join', `127.0.0.1:${seed}`, '--mesh-port', '0');
    await a.start();
    await b.start();
    const watcher = await joinWith(a, 'watcher');
    await joinWith(b, 'watched');
    await until('a cluster', async () => (await watcher.agents({ id: 'watched' })).length > 0);
  }

  afterEach(async () => {
    await closeAgents();
    await endAll(runs.splice(0));
  });

  it('bounds a type whose agents are on the other node, and counts no copies', async () => {
    await start(2);
    const [here, there] = [await keepOn(a), await keepOn(b)];
    const [one, two] = await Promise.all(
      ['one', 'two'].map((name) => joinWith(a, name, { ...ALL, type: 'far' })),
    );
    const watcher = await joinWith(b, 'watcher-b');
    await until('their records', async () => (await watcher.agents({ type: 'far' })).length === 2);
    await untilStored(one, there);
    // These wait for the copy together.
    const outcomes = await Promise.all(range(10).map(() => outcomeOf(store(two, there))));
    assert.equal(outcomes.filter((outcome) => outcome === 'ok').length, 3);
    await assert.rejects(store(one, there), REFUSAL);
    for (const _ of range(4)) await untilStored(one, here);
    await assert.rejects(store(two, here), REFUSAL);
  });

  it('takes the mailboxes of a retiring node beyond the limit', async () => {
    await start(1);
    const [here, there] = [await keepOn(a), await keepOn(b)];
    const agent = await joinWith(a, 'few-moved');
    for (const group of [here, there]) for (const _ of range(4)) await untilStored(agent, group);
    await admin(b, 'POST /v1/cluster/retire');
    await until('the move', async () => (await admin(b, 'GET /v1/cluster/retire')).left === 0);
    assert.equal(await jobsIn(a, there), 4);
    await assert.rejects(store(agent, there, new Uint8Array(1)), REFUSAL);
  });
});
