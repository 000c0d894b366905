/** Plans and the record on two real nodes. The rules themselves have unit tests, and `healing.test.ts` has the whole. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import type { Message } from '../../lib/client/index.js';
import type { ActivityPage } from '../../lib/telemetry/activity.js';
import type { RecoveryPage, ShownEntry } from '../../lib/telemetry/recovery.js';
import { FIRST_SHARD as mesh } from '../../ops/programs.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { RecoveryRecord } from '../../shards/primary/recovery/record.js';
import { closeAgents, fetchPage, join, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const PATIENT = { limit: 90_000 };
const QUICK = { mesh, timing: { roundInterval: 400 } };

describe('recovery on two nodes', function () {
  this.timeout(300_000);
  const dataDir = tempDir('recovery');
  let a: RunningNode;
  let b: RunningNode;

  before(async () => {
    b = await startBroker({ node: 'b', shards: 2, meshPort: 0, dataDir }, QUICK);
    a = await startBroker({ node: 'a', shards: 1, meshPort: 0, join: b.meshAddresses }, QUICK);
    await until('a to act', async () => (await record()).node === 'a', PATIENT);
  });
  afterEach(closeAgents);
  after(() => Promise.all([a.stop(), b.stop()]));

  /** Asks node b, which does not act. */
  async function ask<T = ShownEntry>(
    method: string,
    path: string,
  ): Promise<T & { code?: string; message?: string }> {
    const response = await fetch(`${b.url.replace('ws', 'http')}/v1/recovery${path}`, { method });
    return (await response.json()) as T & object;
  }

  const record = (query = ''): Promise<RecoveryPage> => ask<RecoveryPage>('GET', `?${query}`);

  async function entry(what: string, matches: (entry: ShownEntry) => boolean): Promise<ShownEntry> {
    let found: ShownEntry | undefined;
    const look = async (): Promise<boolean> => {
      found = (await record()).entries.find(matches);
      return found !== undefined;
    };
    await until(what, look, PATIENT);
    return found!;
  }

  /** Joins a group. Its handler hangs, and ignores its signal, until `hang` resolves. */
  async function worker(
    agentId: string,
    group: string,
    hang: Promise<void> | null,
    done: string[] = [],
    node = b,
  ) {
    const agent = await join(node.url, { agentId, warnAfter: 1000, maxInFlight: 1 });
    agent.on('warning', () => {}).on('error', () => {});
    const work = async (): Promise<void> => {
      await hang;
      done.push(agentId);
    };
    await agent.subscribe(group, work, { group, prefetch: 1 });
    return agent;
  }

  function gate(): { hang: Promise<void>; open: () => void } {
    let open = (): void => {};
    const hang = new Promise<void>((resolve) => {
      open = resolve;
    });
    return { hang, open };
  }

  it('proposes a plan for a stuck agent, and one approval gives its job to another', async () => {
    const { hang, open } = gate();
    const done: string[] = [];
    const stuck = await worker('stuck', 'ocr', hang, done);
    await stuck.publish('ocr', 1, { assured: true });
    const proposal = await entry('a proposal', ({ state }) => state === 'proposed');
    assert.match(proposal.why, /^stuck has held 1 job of group:ocr:ocr for \d+ s\.$/);
    assert.match(proposal.what, /^Reset the connection of agent stuck\. No other agent/);
    const healthy = await worker('healthy', 'ocr', null, done, a);
    await entry('a wider plan', ({ id, what }) => id === proposal.id && what.startsWith('Route around'));

    assert.equal((await ask('POST', `/${proposal.id}/approve`)).state, 'running');
    await until('the job', () => done.includes('healthy'), PATIENT);
    await entry('a reset', ({ id, steps }) => id === proposal.id && steps[1].state === 'done');
    open();
    await entry('the trial', ({ id, until }) => id === proposal.id && until !== null);
    await healthy.close();
    await stuck.publish('ocr', 2, { assured: true });
    const end = await entry('the end', ({ id, state }) => id === proposal.id && state !== 'running');
    assert.deepEqual([end.state, end.outcome, end.undo], ['done', 'The agent gets work done again.', null]);
    assert.equal((await ask('POST', `/${proposal.id}/undo`)).code, 'CANNOT_UNDO');
  });

  it('blames no worker when all hang at once', async () => {
    const { hang, open } = gate();
    const [first] = await Promise.all([1, 2, 3].map((i) => worker(`llm-${i}`, 'llm', hang)));
    await Promise.all([1, 2, 3].map((i) => first.publish('llm', i, { assured: true })));
    await entry('an outage', ({ kind, why }) => kind === 'outage' && why.startsWith('3 of the 3 agents'));
    open();
    await entry('its end', ({ kind, state }) => kind === 'outage' && state === 'done');
    assert.ok((await record()).entries.every(({ subject }) => !subject.name.startsWith('llm-')));
  });

  it('says what is wrong with an action', async () => {
    await join(a.url, 'plain');
    for (const [path, code, message] of [
      ['/reset?agent=nobody', 'UNKNOWN_AGENT', /no agent nobody/],
      ['/restart?agent=plain', 'CANNOT_ACT', /No supervisor runs/],
      ['/route-around?mailbox=agent:none', 'NOT_FOUND', /no mailbox agent:none/],
      ['/route-around?agent=plain&mailbox=x', 'BAD_OPTION', /either/],
      ['/route-around?agent=plain&for=soon', 'BAD_OPTION', /must be a duration/],
      ['/scale?capability=none&workers=2', 'NOT_FOUND', /no capability none/],
      ['/scale?shards=3', 'CANNOT_ACT', /node b has at most 2 shards/],
      ['/scale?shards=0', 'BAD_OPTION', /must be 1 to/],
      ['/emergency?keep=urgent', 'BAD_OPTION', /must name some of critical/],
      ['/emergency?keep=high&node=c', 'NOT_FOUND', /no node c/],
      ['/reboot', 'NOT_FOUND', /The actions are/],
      ['/none/undo', 'NOT_FOUND', /no entry none/],
    ] as const) {
      const answer = await ask('POST', path);
      assert.equal(answer.code, code, path);
      assert.match(answer.message!, message);
    }
  });

  it('keeps the record and its actions when the acting node is lost, and through a restart', async () => {
    const { id } = await ask('POST', '/emergency?keep=critical&for=1h&why=A+drill.');
    await a.kill();
    await entry('the loss', ({ kind, subject }) => kind === 'node' && subject.name === 'a');
    const before = await record();
    assert.equal(before.node, 'b');
    await b.stop();
    b = await startBroker({ node: 'b', shards: 2, dataDir });
    assert.deepEqual((await record()).entries, before.entries);

    const publish = () =>
      fetch(`${b.url.replace('ws', 'http')}/v1/publish/ocr?assured=true`, { method: 'POST', body: '1' });
    assert.equal(((await (await publish()).json()) as { code: string }).code, 'EMERGENCY');
    const undone = await ask('POST', `/${id}/undo`);
    assert.deepEqual([undone.state, undone.why], ['undone', 'A drill.']);
    await until('normal messages to pass', async () => (await publish()).ok);
  });
});

describe('automatic recovery on four shards', function () {
  this.timeout(300_000);
  let node: RunningNode;

  before(async () => {
    node = await startBroker(
      { shards: 4, recovery: 'auto', dataDir: tempDir('auto') },
      { timing: QUICK.timing },
    );
  });
  afterEach(closeAgents);
  after(() => node.stop());

  const get = async <T>(path: string): Promise<T> => JSON.parse((await fetchPage(node, path)).body);
  const plansFor = async (agentId: string): Promise<readonly ShownEntry[]> =>
    (await get<RecoveryPage>(`/v1/recovery?agent=${agentId}`)).entries;
  const never = (): Promise<void> => new Promise(() => {});

  async function agentOf(agentId: string) {
    const agent = await join(node.url, { agentId, warnAfter: 1000 });
    return agent.on('warning', () => {}).on('error', () => {});
  }

  it('keeps giving tasks to the only worker, whose message handler hangs', async () => {
    const [worker, asker] = await Promise.all([agentOf('only'), agentOf('asker')]);
    await worker.subscribe('news', never);
    await worker.work('summarize', () => 'short');
    asker.publish('news', 'hello');
    await until('a reset', async () => (await plansFor('only'))[0]?.steps[0].state === 'done', PATIENT);
    assert.deepEqual((await plansFor('only'))[0].steps, [{ action: 'reset', state: 'done' }]);
    await (await asker.task({ capability: 'summarize' }, '')).result();
    await until(
      'the count',
      async () => (await get<ActivityPage>('/v1/activity?search=only')).agents[0].finished === 1,
    );
  });

  it('routes around no worker whose only fellow drains', async () => {
    const [worker, fellow, asker] = await Promise.all(['last', 'leaving', 'user'].map(agentOf));
    await fellow.work('translate', (task) => task.ask('?'));
    const task = await asker.task({ capability: 'translate' }, '');
    await until('a question', async () => (await task.refresh()).state === 'asking');
    await worker.work('translate', () => 'done');
    const drained = fellow.drain();
    await worker.subscribe('gossip', never);
    asker.publish('gossip', 'hello');
    await until('a plan', async () => (await plansFor('last')).length > 0, PATIENT);
    assert.deepEqual(
      (await plansFor('last'))[0].steps.map(({ action }) => action),
      ['reset'],
    );
    await Promise.all([task.answer('yes'), drained]);
  });

  it('counts the live messages that an agent handles as work', async () => {
    const [reader, sender] = await Promise.all([agentOf('reader'), agentOf('sender')]);
    await reader.subscribe('ticks', () => {});
    await until('finished work', async () => {
      sender.publish('ticks', '');
      return (await get<ActivityPage>('/v1/activity?search=reader')).agents[0].finished! > 0;
    });
  });

  it('aborts no job within its lease', async () => {
    const [worker, other] = await Promise.all([agentOf('slow'), agentOf('other')]);
    const signals: AbortSignal[] = [];
    const encode = ({ signal }: Message): Promise<void> => {
      signals.push(signal);
      return never();
    };
    await worker.subscribe('videos', encode, { group: 'encode' });
    await worker.publish('videos', 'clip', { assured: true });
    await other.subscribe('videos', encode, { group: 'encode' });
    const isDue = async (): Promise<boolean> => (await plansFor('slow'))[0]?.what.startsWith('Route around');
    await until('a plan', isDue, PATIENT);
    const [{ state, outcome }] = await plansFor('slow');
    assert.deepEqual([state, signals.map(({ aborted }) => aborted)], ['proposed', [false]]);
    assert.match(outcome, /within its lease/);
  });

  it('routes around an agent that hangs beyond its lease', async () => {
    const [worker, other] = await Promise.all([agentOf('hung'), agentOf('spare')]);
    let hasJob = false;
    const hang = (): Promise<void> => {
      hasJob = true;
      return never();
    };
    await other.subscribe('scans', () => {}, { group: 'scan', lease: 3000 });
    await worker.subscribe('scans', hang, { group: 'scan', lease: 3000 });
    await until('a job', () => other.publish('scans', 'page', { assured: true }).then(() => hasJob), PATIENT);
    const isAvoided = async (): Promise<boolean> =>
      (await plansFor('hung')).some(
        ({ steps: [step] }) => step.action === 'route-around' && step.state === 'done',
      );
    await until('the route around it', isAvoided, PATIENT);
  });
});

describe('a node that was overloaded when it stopped', function () {
  this.timeout(60_000);

  it('starts without a plan for that overload', async () => {
    const dataDir = tempDir('overloaded');
    const earlier = new RecoveryRecord('a');
    earlier.report('overload', [{ subject: { kind: 'node', name: 'a' }, why: 'Busy.', what: 'Wait.' }], '');
    writeFileSync(`${dataDir}/recovery.json`, JSON.stringify(earlier.entries));
    const node = await startBroker({ node: 'a', shards: 1, dataDir, recovery: 'auto' });
    try {
      let story: string[] = [];
      await until('the end of the overload', async () => {
        const { entries }: RecoveryPage = JSON.parse((await fetchPage(node, '/v1/recovery')).body);
        story = entries.map(({ kind, state }) => `${kind} ${state}`);
        return story.includes('overload done');
      });
      assert.deepEqual(story, ['overload done']);
    } finally {
      await node.stop();
    }
  });
});
