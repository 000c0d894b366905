/** Schedules on four shards and on three nodes, while brokers die and rights change. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import type { Agent, Schedule, ScheduleOptions, ScheduleRun } from '../../lib/client/index.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, Run } from '../integration/cli/run.js';
import { ChangingFile, call, joinWith, SECRET, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const TICK = { capability: 'tick' };
const EACH_SECOND = { cron: '* * * * * *', overlap: true };
const YEARLY = { every: 365 * 86_400_000 };
const reconnect = { minDelay: 10, maxDelay: 100 };

const quiet = (agent: Agent): Agent => agent.on('error', () => {}).on('disconnect', () => {});

/** Resolves with the schedule once it meets the condition. */
async function untilSchedule(
  agent: Agent,
  name: string,
  holds: (schedule: Schedule) => unknown,
): Promise<Schedule> {
  let found: Schedule | undefined;
  const look = async (): Promise<boolean> => {
    [found] = await agent.schedules({ name }).catch(() => []);
    return found !== undefined && Boolean(holds(found));
  };
  await until(() => `${holds} in ${JSON.stringify(found)}`, look, PATIENT);
  return found!;
}

/** Lets a schedule of each second run through an outage, and checks that each due time has one task or is shown as skipped. */
async function assertOneRunEach(agent: Agent, outage: () => Promise<void>): Promise<ScheduleRun[]> {
  const beat = await agent.schedule('beat', TICK, 'x', EACH_SECOND);
  const { nextAt } = beat;
  // Unlike a list, `resume` gives the record without waiting for a dead node.
  const twoMoreRuns = (from = Date.now()) =>
    until(
      'two runs',
      () => beat.resume().then(() => beat.runs[1]?.dueAt > from && !beat.runs[0].skipped),
      PATIENT,
    );
  await twoMoreRuns();
  await outage();
  await twoMoreRuns();
  await beat.pause();
  const { tasks } = await agent.tasks({ idPrefix: 'beat@' });
  const gaps = beat.runs.filter(({ skipped }) => skipped);
  const times = Array.from(
    { length: (beat.runs[0].dueAt - nextAt!) / 1000 + 1 },
    (_, i) => nextAt! + 1000 * i,
  );
  const expected = times.filter((time) => !gaps.some(({ dueAt, until }) => time >= dueAt && time <= until!));
  assert.deepEqual(tasks.map(({ id }) => Date.parse(id.slice('beat@'.length))).reverse(), expected);
  for (const task of tasks) await task.result();
  await beat.remove();
  return gaps;
}

const untilLater = (ms: number, from = Date.now()): Promise<void> =>
  until('missed runs', () => Date.now() > from + ms);

describe('Schedules', function () {
  this.timeout(120_000);
  const limits = { agents: { thrifty: { stored: 20_000 } } };
  let rights: ChangingFile;
  let broker: Broker;
  let agent: Agent;

  before(async () => {
    rights = new ChangingFile({ limits });
    broker = await Broker.start({
      dataDir: tempDir('schedules'),
      shards: 4,
      authSecret: SECRET,
      rightsFile: rights.path,
    });
  });
  beforeEach(async () => {
    agent = quiet(await joinWith(broker, 'ann', undefined, { reconnect }));
    await agent.work('tick', (task) => ({ text: task.text(), from: task.from, ...task.headers }));
  });
  afterEach(closeAgents);
  after(() => broker.stop());

  it('is replaced by a second declaration, which keeps its next time and its pause', async () => {
    const first = await agent.schedule('report', TICK, 'old', YEARLY);
    const { nextAt } = first;
    await first.pause();
    const options = { ...YEARLY, headers: { a: 'b' }, labels: { team: 'red' }, budget: { tasks: 1 } };
    const second = await agent.schedule('report', TICK, 'new', options);
    assert.deepEqual([second.paused, second.nextAt], [true, null]);
    const task = await second.run();
    assert.deepEqual((await task.result()).json(), { text: 'new', from: 'ann', a: 'b' });
    assert.deepEqual([task.labels, task.budget], [options.labels, options.budget]);
    await second.resume();
    const listed = await agent.schedules();
    assert.deepEqual(
      listed.map((one) => [one.nextAt, one.runs[0].task?.state]),
      [[nextAt, 'done']],
    );
    for (let i = 0; i < 2; i++) await agent.unschedule('report', TICK);
    await assert.rejects(second.run(), { code: 'UNKNOWN_SCHEDULE' });
  });

  it('skips runs while the previous one is open, and goes on when that has failed', async () => {
    await agent.work('approve', async (task) => task.fail(await task.ask('Go on?')));
    await agent.schedule('slow', { capability: 'approve' }, 'x', { every: 1000 });
    const slow = await untilSchedule(
      agent,
      'slow',
      ({ runs }) => runs[0]?.skipped === 'overlap' && runs[0].until,
    );
    await assert.rejects(slow.run(), { code: 'SCHEDULE_BUSY' });
    const { tasks } = await agent.tasks({ idPrefix: 'slow@' });
    assert.equal(tasks.length, 1);
    await tasks[0].answer('no');
    await untilSchedule(agent, 'slow', ({ runs }) => runs.filter(({ task }) => task).length === 2);
    await slow.remove();
  });

  it('refuses bad declarations, and stores none of them', async () => {
    const wrong = [
      {},
      { cron: '0 0 30 2 *' },
      { cron: '@daily', timeZone: 'Mars' },
      { cron: '@daily', timeZone: 'BST' },
      { every: 5 },
      { ...YEARLY, cron: '@daily' },
      { ...YEARLY, id: 'a' },
    ];
    for (const options of wrong)
      await assert.rejects(agent.schedule('bad', TICK, 'x', options as ScheduleOptions), {
        code: 'BAD_OPTION',
      });
    await assert.rejects(agent.schedule('bad', TICK, 'x'.repeat(50_000), YEARLY), {
      code: 'PAYLOAD_TOO_LARGE',
    });
    await assert.rejects(agent.schedule('bad', { capability: 'tock' }, 'x', YEARLY), { code: 'NO_MAILBOX' });
    assert.deepEqual(await agent.schedules(), []);
  });

  it('needs the right to submit, and checks the rights file and revocations at each run', async () => {
    const stranger = await joinWith(broker, 'stranger', { publish: ['news'] });
    await assert.rejects(stranger.schedule('own', TICK, 'x', YEARLY), { code: 'FORBIDDEN_TOPIC' });
    const owner = quiet(await joinWith(broker, 'owner'));
    await owner.schedule('own', TICK, 'x', EACH_SECOND);
    assert.deepEqual(await stranger.schedules(), []);
    rights.write({ limits, agents: { owner: { publish: ['news'] } } });
    const { problem } = await untilSchedule(owner, 'own', ({ runs }) => runs[0]?.skipped === 'refused');
    assert.match(problem!, /may not send to the capability tick/);
    rights.write({ limits });
    await untilSchedule(owner, 'own', (one) => one.runs[0].task && one.problem === null);
    const { body } = await call(
      broker,
      await tokenFor('root', { admin: true }),
      'POST /v1/revocations/owner',
    );
    await until('a token that is new enough', () => Date.now() > Number(body.issuedBefore));
    const revoked = await untilSchedule(await joinWith(broker, 'owner'), 'own', (one) =>
      /revoked/.test(one.problem!),
    );
    await revoked.remove();
  });

  it('stops one that was declared without a token, once the broker needs tokens', async () => {
    const settings = { dataDir: tempDir('tokenless'), shards: 1 };
    let own = await Broker.start(settings);
    try {
      const early = await join(own.url, 'early');
      await early.schedule('old', TICK, 'x', { ...YEARLY, waitForWorker: true });
      await early.close();
      await own.stop();
      own = await Broker.start({ ...settings, authSecret: SECRET });
      const [old] = await quiet(await joinWith(own, 'early')).schedules();
      await assert.rejects(old.run(), { code: 'FORBIDDEN', message: /without one/ });
    } finally {
      await own.stop();
    }
  });

  it('counts towards the limit stored', async () => {
    const thrifty = await joinWith(broker, 'thrifty');
    const declare = (name: string) => thrifty.schedule(name, TICK, 'x'.repeat(10_000), YEARLY);
    await declare('first');
    await assert.rejects(declare('second'), { code: 'MAILBOX_FULL' });
    await (await declare('first')).remove();
    for (let i = 0; i < 40; i++) await (await declare(`brief-${i}`)).remove();
  });

  it('makes one task for each due time, and one late run after a restart', async () => {
    await (await agent.schedule('resting', TICK, 'x', EACH_SECOND)).pause();
    const skipped = await assertOneRunEach(agent, async () => {
      await broker.kill();
      await untilLater(3000);
      await broker.begin();
    });
    assert.equal(skipped[0].skipped, 'outage');
    assert.deepEqual(
      (await agent.schedules()).map(({ name, paused }) => [name, paused]),
      [['resting', true]],
    );
  });

  it('lets an owner have 10,000 over all targets, and lists them', async () => {
    const many = await joinWith(broker, 'many');
    const declare = (i: number) =>
      many.schedule(`s-${i}`, { capability: `c-${i % 7}` }, 'x', { ...YEARLY, waitForWorker: true });
    await Promise.all(Array.from({ length: 10_000 }, (_, i) => declare(i)));
    await assert.rejects(declare(10_000), { code: 'TOO_MANY_SCHEDULES' });
    await (await declare(5)).remove();
    await declare(10_000);
    assert.equal(new Set((await many.schedules()).map(({ name }) => name)).size, 10_000);
  });
});

describe('A schedule on three nodes', function () {
  this.timeout(180_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  before(() => cluster.start(['--replicas=2', '--shards=2', '--min-shards=2']));
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('misses and doubles no run when a copy takes over, and stays removed when its old home returns', async () => {
    const maker = await join(cluster.members[0].url, 'maker');
    await maker.work('tick', () => {});
    await maker.close();
    await cluster.untilWhole(1);
    const home = cluster.member((await cluster.byHomes())[0]);
    const agent = quiet(
      await join(cluster.members.find((one) => one !== home)!.url, { agentId: 'ann', reconnect }),
    );
    await agent.work('tick', () => {});
    await assertOneRunEach(agent, () => home.kill());
    await home.start();
    await cluster.untilWhole(1);
    assert.deepEqual(await agent.schedules(), []);
  });
});

describe('A schedule whose clock is set back by two hours', () => {
  const runs: Run[] = [];
  after(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('goes on if it is frequent, with new ids, and keeps its time if it is daily', async () => {
    const dir = tempDir('clock');
    const clock = `import { existsSync } from 'node:fs';
      const { now } = Date;
      let offset = 0;
      Date.now = () => now() + offset;
      setInterval(() => (offset = existsSync(${JSON.stringify(`${dir}/back`)}) ? -7_200_000 : 0), 20).unref();`;
    writeFileSync(`${dir}/clock.mjs`, clock);
    const broker = new Run(
      ['start', '--json', '--port=0', '--shards=1', '--data-dir=data'],
      { NODE_OPTIONS: `--import=${dir}/clock.mjs` },
      dir,
    );
    runs.push(broker);
    await broker.until('ready line', () => broker.out.includes('\n'));
    const agent = await join(JSON.parse(broker.lines[0]).url, 'ann');
    const ids: string[] = [];
    await agent.work('tick', ({ id }) => void ids.push(id!));
    const { nextAt } = await agent.schedule('daily', TICK, 'x', { every: 86_400_000 });
    await agent.schedule('beat', TICK, 'x', EACH_SECOND);
    await until('a run', () => ids.length > 0);
    writeFileSync(`${dir}/back`, '');
    await until('two more runs', () => ids.filter((id) => id.endsWith('Z~1')).length >= 2);
    assert.equal((await agent.schedules({ name: 'daily' }))[0].nextAt, nextAt);
  });
});
