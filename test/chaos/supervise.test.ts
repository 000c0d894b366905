/** `flowbus supervise` with real workers, on two nodes that require tokens. Each case has its own capability. */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import type { Agent } from '../../lib/client/index.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import type { RecoveryPage } from '../../lib/telemetry/recovery.js';
import { type SupervisorAnswer, supervisorId } from '../../lib/telemetry/supervision.js';
import { closeAgents, isAlive, join } from '../integration/broker/node.js';
import { endAll, MAIN, Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { SECRET, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const WORKER = fileURLToPath(new URL('./supervised-program.js', import.meta.url));
const TOKEN_COMMAND = `"${process.execPath}" "${MAIN}" token "$FLOWBUS_AGENT_ID" --capability '*'`;

describe('flowbus supervise', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  const supervisors: Run[] = [];
  let acting: Member;
  let other: Member;
  let admin: string;
  let asker: Agent;

  async function http<T>(
    method: string,
    path: string,
    token = admin,
    body?: object,
  ): Promise<T & { code?: string }> {
    const init = { method, headers: { authorization: `Bearer ${token}` }, body: JSON.stringify(body) };
    return (await fetch(other.url.replace('ws', 'http') + path, init)).json() as never;
  }

  /** `flags` are separated by spaces. */
  async function supervise(
    capability: string,
    flags: string,
    command = [WORKER, capability],
    url = other.url,
  ) {
    const options = ['--capability', capability, '--token-command', TOKEN_COMMAND, ...flags.split(' ')];
    const env = { FLOWBUS_URL: url, FLOWBUS_AUTH_SECRET: SECRET };
    const run = new Run(['supervise', ...options, '--', process.execPath, ...command], env);
    supervisors.push(run);
    await says(run, /supervising/);
    return run;
  }

  const says = (run: Run, words: RegExp) => run.until(`${words}`, () => words.test(run.out + run.err));
  const pidsOf = (run: Run) => Array.from(run.out.matchAll(/ \| ready (\d+)/g), ([, pid]) => Number(pid));

  async function ask(capability: string, payload: object = {}) {
    const task = await asker.task({ capability }, payload);
    return (await task.result()).json() as { agentId: string; pid: number; attempt: number };
  }

  async function mailboxOf(capability: string) {
    const { mailboxes } = await http<MailboxPage>('GET', '/v1/mailboxes');
    return mailboxes.find(({ name }) => name === `capability:${capability}`)!;
  }

  async function stateOn({ url }: Member, agentId: string): Promise<string> {
    const init = { headers: { authorization: `Bearer ${admin}` } };
    const answer = await fetch(`${url.replace('ws', 'http')}/v1/agents?id=${agentId}`, init);
    const { state, since } = (await answer.json()).records[0];
    return `${state} since ${since}`;
  }

  const untilRecorded = (name: string, words: RegExp) =>
    until(`${words} about ${name}`, async () => {
      const { entries } = await http<RecoveryPage>('GET', '/v1/recovery');
      return entries.some(
        ({ subject, why, what }) => subject.name.startsWith(name) && words.test(`${why} ${what}`),
      );
    });

  before(async () => {
    const dir = tempDir('supervise');
    const flags = `--shards 2 --mesh-port 0 --announce auto --recovery off`.split(' ');
    const member = (name: string, ...more: string[]) =>
      new Member(dir, runs, name, ...flags, '--auth-secret', SECRET, '--mesh-secret', SECRET, ...more);
    // All mailboxes live on b, so they outlast a.
    acting = member('a');
    await acting.start();
    other = member('b', '--join', acting.address, '--data-dir', 'b');
    await other.start();
    admin = await tokenFor('admin', { admin: true });
    await until('two linked nodes', async () => {
      const { node } = await http<RecoveryPage>('GET', '/v1/recovery');
      return node === 'a';
    });
    asker = await join(other.url, { agentId: 'asker', token: await tokenFor('asker') });
  });

  afterEach(() => endAll(supervisors.splice(0)));

  after(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('wakes workers for tasks within --max, and drains them down to none', async () => {
    const run = await supervise('ocr', '--min 0 --max 2 --idle 300ms');
    const unusedSince = async () => (await mailboxOf('ocr')).unusedSince!;
    const created = await unusedSince();
    await until('a mailbox that does not age', async () => (await unusedSince()) > created);
    assert.doesNotMatch(run.err, /starting/);
    const results = await Promise.all([1, 2, 3, 4, 5].map(() => ask('ocr', { ms: 400 })));
    for (const { agentId, attempt } of results) {
      assert.match(agentId, /^ocr-\w{12}-[12]$/);
      assert.equal(attempt, 1);
      assert.ok(run.out.includes(`${agentId} | began `));
    }
    await untilRecorded('ocr', /Its tasks need \d workers\. .* has added/);
    await untilRecorded('ocr', /has drained .* and runs 0/);
    assert.deepEqual(pidsOf(run).filter(isAlive), []);
    assert.equal((await http('POST', '/v1/recovery/scale?capability=ocr&workers=3')).code, 'CANNOT_ACT');
  });

  it('restarts a worker that dies, hangs or is ordered to, and leaves no orphan when it is killed', async () => {
    const run = await supervise('scan', '--min 1 --hang-after 2s --grace 200ms');
    const { agentId, pid } = await ask('scan');
    process.kill(pid, 'SIGKILL');
    await untilRecorded(agentId, /It ended by SIGKILL\. .* starts it again after [\d.]+ s/);
    const second = await ask('scan', { blocks: true });
    assert.deepEqual([second.agentId, second.attempt], [agentId, 2]);
    await untilRecorded(agentId, /The worker hung\. It stopped answering/);
    // The acting node learns of the new session by gossip. Before that, it would take it for the restart's result.
    await until('both nodes to know the session', async () => {
      const [here, there] = await Promise.all([other, acting].map((node) => stateOn(node, agentId)));
      return here === there && here.startsWith('online');
    });
    await http('POST', `/v1/recovery/restart?agent=${agentId}`);
    await run.until('a new process', () => pidsOf(run).at(-1) !== second.pid);
    assert.equal(run.err.match(/has ordered a restart/g)?.length, 1);
    run.child.kill('SIGKILL');
    await until('the end of all workers', () => !pidsOf(run).some(isAlive));
  });

  it('reports a command that always fails, and a worker with another name', async () => {
    const script = `console.log('secret: ' + process.env.FLOWBUS_AUTH_SECRET); process.exit(3)`;
    const [failing, misnamed] = await Promise.all([
      supervise('fails', '--min 1', ['-e', script]),
      supervise('mute', '--min 1 --hang-after 1s', ['-e', 'setInterval(() => {}, 1000)']),
      join(other.url, { agentId: 'fixed', token: await tokenFor('fixed') }).then((agent) =>
        agent.work('mute', () => {}),
      ),
    ]);
    await says(failing, /exit code 3; next start in 0\.5 s[\s\S]*exit code 3; next start in 1 s/);
    assert.match(failing.out, /\| secret: undefined/);
    await untilRecorded('fails', /cannot start\. It ended with exit code 3/);
    await says(misnamed, /has not connected yet, but fixed works for mute; .* FLOWBUS_AGENT_ID/);
    await untilRecorded('mute', /never connected/);
  });

  it('withholds jobs from a leaving worker, at the word of its own supervisor alone', async () => {
    const report = {
      key: 'mine',
      host: 'here',
      capability: 'print',
      min: 0,
      max: 1,
      isFailing: false,
      crashes: [],
    };
    const token = await tokenFor('boss', { capabilities: ['print'] });
    const tell = (changes: object) =>
      http<SupervisorAnswer>('POST', '/v1/supervisors', token, {
        ...report,
        slots: [1],
        leaving: [1],
        ...changes,
      });
    assert.equal((await tell({ capability: 'ocr' })).code, 'FORBIDDEN');
    assert.equal((await tell({ slots: ['asker'] })).code, 'BAD_OPTION');
    const agentId = `${supervisorId(report)}-1`;
    const worker = await join(other.url, { agentId, token: await tokenFor(agentId) });
    await worker.work('print', () => ({}));
    assert.deepEqual((await tell({ key: 'another', max: 0 })).states, ['offline']);
    await ask('print');
    await until('an idle worker', async () => (await tell({})).states[0] === 'idle');
    assert.equal(typeof (await tell({})).silences[0], 'number');
    await asker.task({ capability: 'print' }, {});
    await asker.task({ capability: 'print' }, {}, { delay: 600_000 });
    assert.equal((await tell({})).wanted, 1);
    const { waiting, unacked, needed } = await mailboxOf('print');
    assert.deepEqual({ waiting, unacked, needed }, { waiting: 2, unacked: 0, needed: 1 });
  });

  it('follows the announced addresses when its node stops, and lets tasks finish at Ctrl-C', async () => {
    const run = await supervise('read', '--max 1', [WORKER, 'read'], acting.url);
    await endAll([acting.run!]);
    const result = ask('read', { ms: 1500 });
    await says(run, /began/);
    run.child.kill('SIGINT');
    assert.equal((await result).attempt, 1);
    assert.equal(await run.exit(), 0);
    assert.deepEqual(pidsOf(run).filter(isAlive), []);
  });

  it('keeps its workers while no broker answers, and says so', async () => {
    const run = await supervise('wait', '--min 1', [MAIN, 'work', 'wait', '--exec', 'cat']);
    await says(run, /working on wait as wait-\w{12}-1/);
    await other.kill();
    await says(run, /no answer from a broker/);
    await says(run, /\| flowbus: no connection to/);
    assert.doesNotMatch(run.err, /stopping|next start/);
  });
});
