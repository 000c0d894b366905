/** Mailboxes and agents lie on two nodes. Every question goes to the first, and most agents join the second. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { type Agent, type ConnectOptions, connect, type Message } from '../../lib/client/index.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import {
  type ActivityPage,
  type AgentActivity,
  describeTrouble,
  type Release,
} from '../../lib/telemetry/activity.js';
import { FIRST_SHARD as mesh } from '../../ops/programs.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, join, metric, startBroker } from '../integration/broker/node.js';
import { Command, endAll, type Ready, Run } from '../integration/cli/run.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

/** Serves as `stallLimit`, as `stuckAfter` and as `warnAfter`. */
const LIMIT = 1000;

const forever = (): Promise<never> => new Promise(() => {});

describe('the activity of agents on two nodes', function () {
  this.timeout(120_000);
  const nodes: RunningNode[] = [];
  let here: RunningNode;
  let there: RunningNode;
  let boss: Agent;

  before(async () => {
    const settings = { meshPort: 0, stallLimit: LIMIT, stuckAfter: LIMIT, backlog: 1024 * 1024 };
    here = await startBroker(
      { ...settings, node: 'here', shards: 1, dataDir: tempDir('activity') },
      { mesh },
    );
    nodes.push(here);
    const joined = { node: 'there', shards: 4, dataDir: tempDir('activity'), join: here.meshAddresses };
    there = await startBroker({ ...settings, ...joined }, { mesh });
    nodes.push(there);
    await join(there.url, 'scout');
    await untilRow('scout', () => true);
    await closeAgents();
  });
  beforeEach(async () => {
    boss = await join(there.url, 'boss');
  });
  afterEach(closeAgents);
  after(() => Promise.all(nodes.map((node) => node.stop())));

  async function joinImpatient(node: RunningNode, options: ConnectOptions): Promise<Agent> {
    return (await join(node.url, { warnAfter: LIMIT, ...options })).on('warning', () => {});
  }

  async function get<T>(path: string): Promise<T> {
    const { status, body } = await fetchPage(here, path);
    assert.equal(status, 200, body);
    return JSON.parse(body);
  }

  async function untilRow(agentId: string, holds: (row: AgentActivity) => boolean): Promise<AgentActivity> {
    let row: AgentActivity | undefined;
    await until(
      () => `another state than ${JSON.stringify(row)}`,
      async () => {
        const { agents, missing } = await get<ActivityPage>('/v1/activity');
        row = agents.find((one) => one.agentId === agentId);
        return missing.length === 0 && row !== undefined && holds(row);
      },
    );
    return row!;
  }

  const untilStuck = (agentId: string, trouble: AgentActivity['trouble']) =>
    untilRow(agentId, (row) => row.state === 'stuck' && row.trouble === trouble);

  async function post(path: string): Promise<{ status: number; body: Release & { code?: string } }> {
    const response = await fetch(`${here.url.replace('ws', 'http')}${path}`, { method: 'POST' });
    return { status: response.status, body: (await response.json()) as Release };
  }

  const release = (mailbox: string, agentId: string) =>
    post(`/v1/mailboxes/${encodeURIComponent(mailbox)}/release?agent=${agentId}`);

  async function mailboxNamed(name: string) {
    return (await get<MailboxPage>('/v1/mailboxes')).mailboxes.find((one) => one.name === name)!;
  }

  it('counts a hanging handler in the metrics until it ends, although nobody asks for the activity', async () => {
    const worker = await joinImpatient(there, { agentId: 'unwatched' });
    let finish = (): void => {};
    await worker.subscribe('work', () => new Promise<void>((resolve) => (finish = resolve)));
    boss.publish('work', 1);
    await until('the stuck agent', async () => (await metric(there, 'flowbus_agents_stuck')) === 1);
    finish();
    await until('its recovery', async () => (await metric(there, 'flowbus_agents_stuck')) === 0);
  });

  it('counts the messages of a healthy agent, and measures its round trip', async () => {
    const worker = await join(there.url, { agentId: 'worker', agentType: 'Painter' });
    worker.on('message', () => '');
    await worker.subscribe('news', () => {});
    await worker.subscribe('chores', () => {}, { group: 'crew' });
    for (let i = 0; i < 5; i++) boss.publish('news', i);
    for (let i = 0; i < 2; i++) await boss.publish('chores', i, { assured: true });
    for (let i = 0; i < 3; i++) await boss.request('worker', i, { timeout: 30_000 });
    const row = await untilRow(
      'worker',
      (one) => one.received === 10 && one.state === 'ok' && one.handlers !== null,
    );
    assert.deepEqual([row.node, row.sent, row.unanswered, row.shed, row.tasks], ['there', 3, 0, 0, []]);
    assert.deepEqual(row.handlers, { running: 0, longest: 0, topic: '', queued: 0 });
    assert.ok(row.roundTrip! > 0);
    await untilRow('boss', ({ sent, received }) => sent === 10 && received === 3);

    const { agents, matched, totals } = await get<ActivityPage>('/v1/activity?search=pAINT');
    assert.deepEqual([agents.map(({ agentId }) => agentId), matched], [['worker'], 1]);
    assert.equal(
      Object.values(totals).reduce((sum, count) => sum + count),
      2,
    );
  });

  it('blames no agent for long work within its warnAfter, and calls it slow if messages wait', async () => {
    const thinker = await join(there.url, { agentId: 'thinker', warnAfter: 600_000, maxInFlight: 3 });
    thinker.on('message', forever);
    await thinker.subscribe('think.task', forever, { group: 'crew' });
    await thinker.subscribe('think.live', forever);
    await boss.publish('think.task', '', { assured: true });
    await untilRow('thinker', ({ handlers }) => handlers?.running === 1);
    boss.request('thinker', '', { timeout: 600_000 }).catch(() => {});
    boss.publish('think.live', '');
    // A stalled machine makes any agent silent for a moment.
    const row = await untilRow('thinker', (one) => one.unansweredFor > 2 * LIMIT && one.silentFor === 0);
    assert.deepEqual([row.state, row.handlers?.running], ['ok', 3]);
    boss.publish('think.live', '');
    await untilRow('thinker', ({ state, trouble }) => state === 'slow' && trouble === 'handler');
  });

  it('puts agents with hanging handlers first, in a fixed order, until the handlers end', async () => {
    let finish = (): void => {};
    const finished = new Promise<void>((resolve) => {
      finish = resolve;
    });
    for (const [agentId, node] of [
      ['zed', here],
      ['yan', there],
    ] as const) {
      const agent = await joinImpatient(node, { agentId, maxInFlight: 2 });
      await agent.subscribe(`hang.${agentId}`, () => finished);
      for (let i = 0; i < 3; i++) agent.publish(`hang.${agentId}`, i);
      const row = await untilStuck(agentId, 'handler');
      assert.deepEqual([row.handlers?.running, row.handlers?.queued], [2, 1]);
      assert.match(describeTrouble(row), /^has run a handler on hang\.... for \d+ s$/);
    }
    await until('both on top', async () => {
      const { agents, totals, matched } = await get<ActivityPage>('/v1/activity?limit=2');
      return `${agents.map(({ agentId }) => agentId)} ${totals.stuck} ${matched}` === 'yan,zed 2 3';
    });
    finish();
    await untilRow('yan', ({ state }) => state === 'ok');
  });

  it('finds SDK and JSON agents that answer no requests', async () => {
    const mute = await joinImpatient(there, { agentId: 'mute' });
    const asked: Message[] = [];
    mute.on('message', (message) => void asked.push(message));
    mute.on('error', () => {});
    const script = await JsonClient.joinAs(there.url, 'script');
    const replies = ['mute', 'mute', 'script'].map((to) =>
      boss.request(to, '?', { timeout: 60_000 }).catch(() => null),
    );
    await untilRow('mute', ({ sent }) => sent === 2);
    assert.equal((await untilStuck('mute', 'requests')).unanswered, 2);
    const row = await untilRow('script', (one) => one.trouble === 'requests' && one.roundTrip !== null);
    assert.deepEqual([row.unanswered, row.handlers], [1, null]);
    for (const message of asked) message.reply('late');
    await Promise.all(replies.slice(0, 2));
    await untilRow('mute', ({ state, unanswered }) => state === 'ok' && unanswered === 0);
    await script.leave();
  });

  it('forgets requests that have timed out, while the agent answers others', async () => {
    const picky = await join(there.url, 'picky');
    picky.on('message', (message) => (message.text() === 'hard' ? forever() : 'done'));
    await boss.request('picky', 'easy');
    boss.request('picky', 'hard', { timeout: 600_000 }).catch(() => {});
    const lost = boss.request('picky', 'hard', { timeout: LIMIT });
    await assert.rejects(lost, { code: 'TIMEOUT' });
    await boss.request('picky', 'easy', { timeout: 600_000 });
    await untilRow('picky', ({ unanswered }) => unanswered === 1);
  });

  it('forgets an aborted request whose handler ends without a reply', async () => {
    const quitter = await join(there.url, 'quitter');
    quitter.on('message', async ({ signal }) => void (await once(signal, 'abort')));
    const asker = new AbortController();
    const asked = boss.request('quitter', '', { timeout: 600_000, signal: asker.signal });
    await untilRow('quitter', ({ unanswered, handlers }) => unanswered === 1 && handlers?.running === 1);
    asker.abort();
    await assert.rejects(asked, { code: 'ABORTED' });
    await untilRow('quitter', ({ unanswered }) => unanswered === 0);
  });

  it('finds an agent whose event loop is blocked', async () => {
    const gate = new Int32Array(new SharedArrayBuffer(4));
    const thread = new Worker(new URL('blocked-program.js', import.meta.url), {
      workerData: { url: there.url, gate },
    });
    try {
      await once(thread, 'message');
      boss.publish('block', '');
      await once(thread, 'message');
      assert.ok((await untilStuck('blocked', 'silent')).silentFor >= LIMIT);
      Atomics.store(gate, 0, 1);
      Atomics.notify(gate, 0);
      await untilRow('blocked', ({ state }) => state === 'ok');
    } finally {
      await thread.terminate();
    }
    await untilRow('blocked', ({ state }) => state === 'away');
  });

  it('shows the bytes that wait for a stuck subscriber, and the messages that it loses', async () => {
    const sink = await join(there.url, { agentId: 'sink', maxInFlight: 1 });
    await sink.subscribe('flood', forever);
    const payload = new Uint8Array(32 * 1024);
    // Each look sends a checkup. If one counted as progress, the subscriber would hold its publisher for ever.
    const row = await untilRow('sink', ({ shed }) => {
      for (let i = 0; i < 32 && boss.publish('flood', payload); i++);
      return shed > 0;
    });
    assert.equal(row.state, 'stuck');
    assert.ok(row.waitingBytes > 512 * 1024);
  });

  it('releases the jobs of a stuck agent, from mailboxes on either node', async () => {
    const stuck = await joinImpatient(there, { agentId: 'stuck' });
    const helper = await join(here.url, 'helper');
    const held: Message[] = [];
    const done: Message[] = [];
    const homes = new Set<string>();
    const topics: string[] = [];
    while (homes.size < 2) {
      const topic = `jobs.${topics.length}`;
      const subscription = await stuck.subscribe(
        topic,
        (message) => (held.push(message) ? forever() : null),
        {
          group: 'crew',
          maxAttempts: 1,
        },
      );
      await subscription.everywhere();
      const { node } = await mailboxNamed(`group:crew:${topic}`);
      topics.push(homes.has(node) ? '' : topic);
      homes.add(node);
    }
    for (const topic of topics.filter(Boolean)) {
      const mailbox = `group:crew:${topic}`;
      held.length = 0;
      done.length = 0;
      for (const job of ['a', 'b']) await boss.publish(topic, job, { assured: true });
      await until('both tasks', () => held.length === 2);
      await helper.subscribe(topic, (message) => void done.push(message), { group: 'crew' });
      const { tasks } = await untilRow(
        'stuck',
        (row) => row.trouble === 'task' && row.tasks[0]?.mailbox === mailbox,
      );
      assert.deepEqual(
        { ...tasks[0], heldFor: 0 },
        { agentId: 'stuck', mailbox, held: 2, heldFor: 0, waiting: 0, others: 1 },
      );

      assert.deepEqual((await release(mailbox, 'stuck')).body, {
        mailbox,
        agentId: 'stuck',
        released: 2,
        others: 1,
      });
      await until('the signals', () => held.every(({ signal }) => signal.aborted));
      // A failure would have made dead letters of the first two. The stuck agent has room for the others.
      for (const job of ['c', 'd', 'e']) await boss.publish(topic, job, { assured: true });
      await until('all tasks', () => done.length === 5);
      assert.deepEqual(
        done.map((message) => message.text()),
        ['a', 'b', 'c', 'd', 'e'],
      );
      assert.equal(held.length, 2);
    }
    assert.deepEqual((await untilStuck('stuck', 'handler')).tasks, []);
  });

  it('gives a released agent work again once its handler has ended', async () => {
    const only = await join(there.url, 'only');
    const seen: number[] = [];
    const work = async ({ signal, redelivered }: Message): Promise<void> => {
      // The ack that follows this return must not settle the job.
      if (seen.push(redelivered) === 1) await once(signal, 'abort');
    };
    await (await only.subscribe('solo', work, { group: 'crew', maxAttempts: 1 })).everywhere();
    await boss.publish('solo', 'job', { assured: true });
    await until('the task', () => seen.length === 1);
    assert.equal((await release('group:crew:solo', 'only')).body.others, 0);
    await until('the second try', () => seen.length === 2);
    assert.deepEqual(seen, [0, 1]);
  });

  it('keeps a released job whose first handler returns while its second one runs', async () => {
    const only = await join(there.url, 'only');
    only.on('error', () => {});
    const runs: string[] = [];
    const work = async (message: Message): Promise<void> => {
      const run = runs.push(message.text());
      if (run === 1) await once(message.signal, 'abort');
      if (run === 2) await until('its second run', () => runs.length >= 4);
      if (run !== 4) return;
      await untilRow('only', ({ handlers }) => handlers?.running === 1);
      throw new Error('The database is down.');
    };
    await (await only.subscribe('pair', work, { group: 'crew', retryBase: 10 })).everywhere();
    for (const job of ['a', 'b']) await boss.publish('pair', job, { assured: true });
    await until('both tasks', () => runs.length === 2);
    assert.equal((await release('group:crew:pair', 'only')).body.released, 2);
    await until('the retry', () => runs.length === 5);
    assert.deepEqual(runs, ['a', 'b', 'a', 'b', 'b']);
  });

  it('finds and releases a JSON consumer from the command line, and ignores its late ack', async () => {
    const mailbox = 'group:crew:pages';
    const script = await JsonClient.joinAs(there.url, 'script');
    await script.ask({ op: 'subscribe', group: 'crew', pattern: 'pages', prefetch: 1 }, 'consuming');
    for (const page of [1, 2]) await boss.publish('pages', page, { assured: true });
    const task = await script.next('message');
    await untilRow('script', ({ trouble, tasks }) => trouble === 'task' && tasks[0]?.waiting === 1);

    let list!: Command;
    await until('an answer of all shards', async () => {
      list = new Command(['agents', '--slow'], here.url);
      assert.equal(await list.exit(), 0);
      return !list.err.includes('no answer');
    });
    assert.match(
      list.lines[0],
      /^AGENT +STATE +RECEIVED +SENT +WAITING +SHED +HANDLERS +LONGEST +UNANSWERED +RTT$/,
    );
    assert.match(list.lines[1], /^script +stuck +1 +0 +2 jobs +0 +- +- +0 /);
    assert.match(
      list.err,
      /script has held 1 job of group:crew:pages for \d+ s\n.*mailbox release group:crew:pages --agent script\n/,
    );

    await until('the note on a cut list', async () => {
      const cut = new Command(['agents', '--slow', '--limit', '1'], here.url);
      return (await cut.exit()) === 0 && /shows 1 of \d+ agents; in all 1 stuck, 0 slow/.test(cut.err);
    });
    const typo = new Command(['mailbox', 'release', mailbox, '--agent', 'scrpit'], here.url);
    assert.equal(await typo.exit(), 1);
    assert.match(typo.err, /scrpit does not consume .*: "flowbus agents --slow" shows/);

    const command = new Command(['mailbox', 'release', mailbox, '--agent', 'script'], here.url);
    assert.deepEqual([await command.exit(), command.out], [0, '1 job of script released\n']);
    assert.match(command.err, /no other consumer.*\n.*pauses this mailbox.*restart it/);
    const { waiting, unacked } = await mailboxNamed(mailbox);
    assert.deepEqual([waiting, unacked], [2, 0]);
    script.send({ op: 'ack', mailbox: task.mailbox, offset: task.offset });
    await until('the task again', () => script.messages.length === 2);
    assert.deepEqual([script.messages[1].data, script.messages[1].attempt], [1, 1]);
    await script.leave();
  });

  it('refuses bad requests with their codes', async () => {
    await boss.subscribe('idle', () => {}, { group: 'crew' });
    await until('the mailbox', async () => (await release('group:crew:idle', 'boss')).body.released === 0);
    const answers = await Promise.all([
      release('group:crew:idle', 'nobody'),
      release('group:crew:none', 'boss'),
      release('group:crew:idle', ''),
      release('group:crew:idle', 'x'.repeat(2000)),
      post('/v1/mailboxes/group:crew:idle'),
    ]);
    assert.deepEqual(
      answers.map(({ body }) => body.code),
      ['NOT_FOUND', 'NOT_FOUND', 'BAD_OPTION', 'BAD_OPTION', 'METHOD_NOT_ALLOWED'],
    );
    for (const query of ['limit=0', 'limit=501', 'sort=name', `search=${'x'.repeat(2000)}`])
      assert.equal((await fetchPage(here, `/v1/activity?${query}`)).status, 400);
  });
});

describe('the log of a broker', () => {
  const runs: Run[] = [];
  after(async () => {
    await closeAgents();
    await endAll(runs);
  });

  async function start(): Promise<{ broker: Run; url: string }> {
    const broker = new Run(['start', '--port', '0', '--shards', '1', '--stuck-after', '1s', '--json']);
    runs.push(broker);
    await broker.until('address', () => broker.lines.length > 0);
    return { broker, url: (JSON.parse(broker.lines[0]) as Ready).url };
  }

  it('names an agent whose handler began to hang on another broker', async () => {
    const [first, second] = await Promise.all([start(), start()]);
    const agent = await connect([first.url, second.url], { agentId: 'mover', warnAfter: LIMIT });
    try {
      await agent.subscribe('nap', forever);
      await new Promise((resolve) => agent.on('warning', resolve).publish('nap', ''));
      await endAll([first.broker]);
      const { broker } = second;
      await broker.until('warning', () => /mover.*has run a handler on nap/.test(broker.out + broker.err));
    } finally {
      await agent.close();
    }
  });

  it('names an agent whose handler hangs although nobody asks, and none that may take its time', async () => {
    const { broker, url } = await start();
    // Its default warnAfter counts, not the broker's shorter stuckAfter.
    const thinker = await join(url, 'thinker');
    await thinker.subscribe('news', () => {});
    thinker.on('message', forever);
    const agent = await join(url, { agentId: 'sleeper', warnAfter: 3000 });
    agent.request('thinker', '', { timeout: 600_000 }).catch(() => {});
    agent.on('warning', () => {});
    await agent.subscribe('nap', forever);
    agent.publish('nap', '');
    await broker.until('warning', () => /sleeper.*has run a handler on nap/.test(broker.out + broker.err));
    assert.doesNotMatch(broker.out + broker.err, /thinker/);
  });
});
