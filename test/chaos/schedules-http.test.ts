/** `/v1/schedules` and `flowbus schedule`, on a broker that requires tokens. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import type { Grant } from '../../lib/security/grant.js';
import type { SchedulePage, ScheduleRecord } from '../../lib/wire/schedule.js';
import type { TaskRecord } from '../../lib/wire/task.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, pidOf } from '../integration/broker/node.js';
import { Command } from '../integration/cli/run.js';
import { call, joinWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

type Answer = SchedulePage & { status: number; message: string; schedule: ScheduleRecord; task: TaskRecord };

const SUBMITS = { send: { capabilities: ['*'], agents: ['*'] } };
const HOURLY = 'every=3600000&waitForWorker=true';

describe('schedules over HTTP and the command line', () => {
  let node: RunningNode;
  before(async () => {
    node = await startSecured({ shards: 2, dataDir: tempDir('schedules') });
  });
  afterEach(closeAgents);
  after(() => node.kill());

  const clientOf =
    (name: string, grant: Grant = SUBMITS) =>
    async (line: string, payload?: string) => {
      const { status, body } = await call(
        node,
        await tokenFor(name, grant),
        line.replace(' ', ' /v1/schedules'),
        payload,
      );
      return { status, ...body } as Answer;
    };
  const owner = clientOf('planner');

  async function flowbus(line: string, exit = 0): Promise<string> {
    const command = new Command(['--token', await tokenFor('shell', SUBMITS), ...line.split(' ')], node.url);
    assert.equal(await command.exit(), exit, command.err);
    return exit === 0 ? command.out : command.err;
  }

  it('sets, pauses, runs, resumes and removes a schedule by its name', async () => {
    for (const name of ['run', 'ä b/pause?#%']) {
      const path = `/${encodeURIComponent(name)}`;
      const set = `POST ${path}?capability=report&cron=0+3+1+7+*&timeZone=Asia/Tokyo&waitForWorker=true&label=a=b`;
      const { schedule } = await owner(set, 'x');
      assert.deepEqual([schedule.name, new Date(schedule.nextAt!).getUTCHours()], [name, 18]);
      assert.equal((await owner(`POST ${path}/pause`)).schedule.nextAt, null);
      assert.equal((await owner(set, 'y')).schedule.paused, true);
      const { task } = await owner(`POST ${path}/run?id=1`);
      assert.deepEqual([task.asker, task.labels?.a], ['planner', 'b']);
      assert.equal((await owner(`POST ${path}/run?id=1`)).task.address, task.address);
      assert.equal((await owner(`POST ${path}/run`)).status, 409);
      assert.equal((await owner(`POST ${path}/resume`)).schedule.nextAt, schedule.nextAt);
      assert.deepEqual(
        (await owner(`GET ${path}`)).schedule.runs.map((run) => run.task?.state),
        ['waiting'],
      );
      assert.equal((await owner(`DELETE ${path}`)).schedule.name, name);
      assert.equal((await owner(`GET ${path}`)).status, 404);
    }
  });

  it('refuses bad input, and says what is right', async () => {
    for (const [query, advice] of [
      ['cron=soon', /0 3 \* \* \*/],
      ['cron=0+0+30+2+*', /never fires/],
      ['cron=@daily&timeZone=Mars', /Europe\/Berlin/],
      ['cron=@daily&every=1000', /"every"/],
      ['every=5s', /"every"/],
      ['every=1000&owner=other', /"owner" is unknown/],
    ] as const) {
      const { status, message } = await owner(`POST /bad?capability=report&waitForWorker=true&${query}`);
      assert.equal(status, 400, query);
      assert.match(message, advice);
    }
    assert.equal((await owner('DELETE /bad?owner=')).status, 400);
    assert.equal((await owner(`POST /bad?capability=report&${HOURLY}`, 'x'.repeat(200_000))).status, 413);
  });

  it('lists in pages, and never guesses among schedules of one name', async () => {
    const admin = clientOf('root', { ...SUBMITS, admin: true });
    await owner(`POST /twin?agent=a&${HOURLY}`);
    for (const client of [owner, admin]) await client(`POST /twin?capability=b&${HOURLY}`);
    const { cursor } = await admin('GET ?name=twin&limit=2');
    const { schedules } = await admin(`GET ?name=twin&cursor=${encodeURIComponent(cursor!)}`);
    assert.deepEqual(
      schedules.map((one) => one.owner),
      ['root'],
    );
    assert.match((await owner('DELETE /twin')).message, /Name the capability or agent/);
    assert.match((await admin('DELETE /twin?capability=b')).message, /Name the owner/);
    assert.equal((await admin('DELETE /twin?capability=b&owner=planner')).status, 200);
    assert.equal((await owner('GET /twin')).schedule.to, 'agent:a');
  });

  for (const [index, [who, setter, client, read, change]] of (
    [
      ['a stranger', owner, clientOf('stranger'), 404, 404],
      ['an admin of the target', owner, clientOf('admin', { admin: ['_capability.report'] }), 200, 200],
      ['an admin of another target', owner, clientOf('admin', { admin: ['_capability.other'] }), 404, 404],
      ['a read-only admin', owner, clientOf('admin', { ...SUBMITS, admin: 'read' }), 200, 403],
    ] as const
  ).entries())
    it(`answers reads with ${read} and changes with ${change} for ${who}`, async () => {
      const name = `rights-${index}`;
      const { schedule } = await setter(`POST /${name}?capability=report&${HOURLY}`);
      assert.equal((await client(`GET ?name=${name}`)).schedules.length, read === 200 ? 1 : 0);
      assert.equal((await client(`GET /${name}`)).status, read);
      for (const action of ['pause', 'resume', 'run'])
        assert.equal(
          (await client(`POST /${name}/${action}?capability=report&owner=${schedule.owner}`)).status,
          change,
        );
      assert.equal((await client(`DELETE /${name}`)).status, change);
    });

  it('needs the right to submit tasks for setting a schedule', async () => {
    assert.equal(
      (await clientOf('admin', { admin: true })(`POST /no?capability=report&${HOURLY}`)).status,
      403,
    );
  });

  it('manages a schedule from the command line, and shows its skipped runs', async () => {
    assert.match(await flowbus('schedule set poll idle', 2), /--cron/);
    assert.match(await flowbus('schedule set poll idle x --every 1s', 1), /--wait-for-worker/);
    assert.match(
      await flowbus('schedule set poll idle x --every 1000 --wait-for-worker'),
      /poll runs next at .*\nthen at .* and /,
    );
    assert.match(await flowbus('schedule set other unserved x --every 3600', 1), /no unit.*every 3.6 s/);
    await until('a skip', async () =>
      /poll +capability:idle +shell +every 1 s .* skipped/.test(await flowbus('schedule ls')),
    );
    assert.equal(await flowbus('schedule pause poll'), 'poll is paused\n');
    assert.match(await flowbus('schedule show poll'), /paused.*skipped +the previous run.*waiting +poll@/s);
    assert.equal(JSON.parse(await flowbus('schedule resume poll --json')).paused, false);
    assert.match(await flowbus('schedule rm poll --owner planner', 1), /UNKNOWN_SCHEDULE/);
    assert.match(await flowbus('schedule rm poll'), /removed poll/);
    assert.equal(await flowbus('schedule ls --name poll --json'), '');
  });

  it('lists the schedules of one tenant', async () => {
    const agent = await joinWith(node, 'shell', SUBMITS);
    for (const [name, tenant] of [['a1', 'acme'], ['a2', 'acme'], ['g', 'globex'], ['none']])
      await agent.schedule(name, { capability: name }, '', { tenant, every: 3_600_000, waitForWorker: true });
    const shown = (found: readonly ScheduleRecord[]) => found.map(({ name, tenant }) => `${name} ${tenant}`);
    assert.deepEqual(shown(await agent.schedules({ tenant: 'acme' })), ['a1 acme', 'a2 acme']);
    assert.deepEqual(shown((await clientOf('shell')('GET ?tenant=globex')).schedules), ['g globex']);
    assert.deepEqual((await owner('GET ?tenant=globex')).schedules, []);
    assert.equal((await owner('GET ?tenant=')).status, 400);
    assert.equal(JSON.parse(await flowbus('schedule ls --tenant globex --json')).name, 'g');
    for (const schedule of await agent.schedules()) await schedule.remove();
  });

  it('encrypts the payload, and passes on the options of a task', async () => {
    const encryptionKey = randomBytes(32).toString('base64');
    const file = `${tempDir('keys')}/keys`;
    writeFileSync(file, encryptionKey);
    const worker = await joinWith(node, 'lab', undefined, { encryptionKey, capabilities: ['lab'] });
    await worker.work('lab', (task) => `read ${task.text()}`);
    await flowbus(
      `schedule set blood lab secret --cron @yearly --time-zone Asia/Tokyo --overlap --conversation c --encryption-key-file ${file}`,
    );
    assert.match(await flowbus('schedule show blood'), /@yearly \(Asia\/Tokyo\)\noverlap +allowed/);
    const address = (await flowbus('schedule run blood')).trim();
    assert.equal(await flowbus(`task follow ${address} --encryption-key-file ${file}`), 'read secret\n');
    assert.equal(JSON.parse(await flowbus('schedule run blood --json')).conversation, 'c');
  });

  it('waits for a shard that restarts', async () => {
    const names = [...'abcdefgh'].map((letter) => `outage-${letter}`);
    for (const name of names) await owner(`POST /${name}?capability=${name}&${HOURLY}`);
    const pid = pidOf(node, 1);
    process.kill(pid, 'SIGKILL');
    await until('the end of the shard', () => node.processes().every((shard) => shard.pid !== pid));
    // The command opens a new connection, while `fetch` might reuse one to the dead shard.
    const token = await tokenFor('planner', SUBMITS);
    const commands = names.map(
      (name) => new Command(['--token', token, 'schedule', 'pause', name], node.url),
    );
    for (const command of commands) assert.equal(await command.exit(), 0, command.err);
  });
});
