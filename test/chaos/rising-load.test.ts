/** One cluster goes through the stages of a bad day, with the settings of a deployed one. */
import assert from 'node:assert/strict';
import { getCACertificates, setDefaultCACertificates } from 'node:tls';
import type { Agent } from '../../lib/client/index.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import { issueToken } from '../../lib/security/token.js';
import { Agents, call, TODAY } from '../integration/any-release.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { Authority } from '../support/certificates.js';
import { JsonClient } from '../support/json-client.js';
import { needsLinux } from '../support/linux.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { descendantsOf, firstShardOf } from './process-tree.js';
import { PATIENT } from './proxied-cluster.js';
import { ALL_KINDS, TaskLoad } from './task-load.js';

const SECRET = 's'.repeat(32);
const RIGHTS = {
  grant: {
    admin: true,
    groups: ['*'],
    publish: ['**'],
    subscribe: ['**'],
    send: { agents: ['*'], capabilities: ['*'] },
    capabilities: ['*'],
  },
};

describe('Three nodes with TLS, tokens and 16 shards (alone)', function () {
  this.timeout(300_000);
  const runs: Run[] = [];
  const agents = new Agents();
  const tasks = new TaskLoad([{ plain: 'review', durable: 'research' }]);
  let authority: Authority;
  let nodes: Member[];
  let isOver = false;

  before(async function () {
    needsLinux(this, 'the list of processes');
    authority = new Authority();
    // `fetch` has no option for an authority.
    setDefaultCACertificates([...getCACertificates(), authority.ca]);
    const [dir, ports] = [tempDir('rising-load'), [await freePort(), await freePort(), await freePort()]];
    const token = await issueToken(SECRET, 'operator', RIGHTS);
    nodes = ['a', 'b', 'c'].map((name, i) => {
      const { tlsCertFile, tlsKeyFile } = authority.issue().files;
      const node = new Member(
        dir,
        runs,
        name,
        ...[`--data-dir=${name}`, '--shards=16', '--announce=auto', '--resume-window=5s', '--log-level=info'],
        ...[`--mesh-port=${ports[i]}`, `--join=${ports.map((port) => `127.0.0.1:${port}`)}`],
        ...[`--tls-cert-file=${tlsCertFile}`, `--tls-key-file=${tlsKeyFile}`],
      );
      node.env = { FLOWBUS_AUTH_SECRET: SECRET, FLOWBUS_MESH_SECRET: SECRET.toUpperCase() };
      node.token = token;
      return node;
    });
    await Promise.all(nodes.map((node) => node.start()));
    await untilWhole();
  });

  after(async () => {
    isOver = true;
    await agents.close();
    await endAll(runs);
  });

  async function join(name: string, members: readonly Member[]): Promise<Agent> {
    return agents.join(TODAY, members, name, {
      ca: authority.ca,
      token: await issueToken(SECRET, name, RIGHTS),
    });
  }

  async function untilWhole(): Promise<void> {
    await untilComplete(nodes);
    const isWhole = async (node: Member): Promise<boolean> =>
      (await node.nodes()).every(({ uncopied, archiveUncopied }) => uncopied === 0 && archiveUncopied === 0);
    await until('whole copies', async () => (await Promise.all(nodes.map(isWhole))).every(Boolean), PATIENT);
  }

  async function homeOfTasks(): Promise<Member> {
    const { mailboxes } = await call<MailboxPage>(nodes[0], '/v1/mailboxes');
    const { node } = mailboxes.find(({ name }) => name === 'capability:review')!;
    return nodes.find(({ name }) => name === node)!;
  }

  /** Floods the node with JSON publishes until it spreads its agents. They cost it far more than their sender. */
  async function overload(node: Member): Promise<void> {
    const publish = JSON.stringify({ op: 'publish', topic: 'load', data: Array(2000).fill({ a: 1 }) });
    const deadline = performance.now() + PATIENT.limit;
    const flood = async (agentId: string): Promise<void> => {
      const hello = { agentId, token: await issueToken(SECRET, agentId, RIGHTS) };
      const client = await JsonClient.join(node.url, hello, { tls: { ca: authority.ca } });
      while (!/busy: agents now use/.test(node.run!.err)) {
        assert.ok(performance.now() < deadline, `${node.name} has not spread its agents: ${node.run!.err}`);
        for (let i = 0; i < 50; i++) client.send(publish);
        await client.settle();
      }
      await client.leave();
    };
    await Promise.all(['flood-1', 'flood-2'].map(flood));
  }

  it('lose nothing through a rise from idle to full load, a kill of shard 0, and a kill of a node', async () => {
    const [worker, asker] = [await join('worker', nodes), await join('asker', nodes.toReversed())];
    const [speaker, listener] = [await join('speaker', [nodes[0]]), await join('listener', [nodes[1]])];
    const [heard, doneJobs] = [[] as number[], new Set<number>()];
    await tasks.serve(worker);
    await worker.subscribe('job', (job) => void doneJobs.add(job.json()), { group: 'crew' });
    await (await listener.subscribe('talk', (message) => void heard.push(message.json()))).everywhere();
    await untilWhole();
    assert.deepEqual(
      nodes.map(({ pid }) => descendantsOf(pid).length),
      [1, 1, 1],
    );

    let jobs = 0;
    const sendJobs = async (): Promise<void> => {
      for (; !isOver; jobs++) await asker.publish('job', jobs, { assured: true, messageId: `job-${jobs}` });
    };
    const load = Promise.all([tasks.run(asker, ALL_KINDS, 32, () => isOver), sendJobs()]);
    const untilFurther = async (): Promise<void> => {
      const goals = [tasks.done + 200, jobs + 20];
      const further = () => isOver || (tasks.done >= goals[0] && jobs >= goals[1]);
      await Promise.race([load, until('further tasks and jobs', further, PATIENT)]);
    };
    let said = 0;
    const talk = (): void => {
      for (let i = 0; i < 10; i++) speaker.publish('talk', said++);
    };
    {
      using _talking = setInterval(talk, 5);
      await Promise.all([untilFurther(), overload(nodes[0])]);
      await untilFurther();
    }
    await until('all live messages', () => heard.length >= said, PATIENT);
    assert.deepEqual(heard, [...Array(said).keys()]);

    await tasks.during(async () => {
      process.kill(firstShardOf((await homeOfTasks()).pid), 'SIGKILL');
      await untilFurther();
      await untilWhole();
    });
    await tasks.during(async () => {
      await (await homeOfTasks()).kill();
      await untilFurther();
      isOver = true;
      await load;
    });
    await until('all confirmed jobs', () => doneJobs.size === jobs, PATIENT);
    await tasks.check(asker);
  });
});
