/** Times the commands that clear a tenant's backlog. FLOWBUS_BULK_TASKS sets its size. */
import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import { getCACertificates, setDefaultCACertificates } from 'node:tls';
import type { Agent } from '../../lib/client/index.js';
import { issueToken } from '../../lib/security/token.js';
import { Agents, TODAY } from '../integration/any-release.js';
import { endAll, Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { Authority } from '../support/certificates.js';
import { tempDir } from '../support/temp-dir.js';

const TASKS = Number(process.env.FLOWBUS_BULK_TASKS ?? 100_000);
/** Milliseconds for a command, and for a task of the other tenant. */
const COMMAND_LIMIT = 60_000;
const TASK_LIMIT = 5000;
const SECRET = 's'.repeat(32);
const RIGHTS = { grant: { admin: true, send: { capabilities: ['*'] }, capabilities: ['*'] } };

describe('A backlog on one node with TLS (alone)', backlogOn(['a']));
describe('A backlog on three nodes with TLS (alone)', backlogOn(['a', 'b', 'c']));

function backlogOn(names: readonly string[]) {
  return function (this: Mocha.Suite) {
    this.timeout(600_000);
    const runs: Run[] = [];
    const agents = new Agents();
    let authority: Authority;
    let nodes: Member[];
    let token: string;
    let other: Agent;

    async function join(name: string, node: Member): Promise<Agent> {
      return agents.join(TODAY, [node], name, {
        ca: authority.ca,
        token: await issueToken(SECRET, name, RIGHTS),
      });
    }

    before(async () => {
      authority = new Authority();
      // `fetch` has no option for an authority.
      setDefaultCACertificates([...getCACertificates(), authority.ca]);
      const [dir, ports] = [tempDir('bulk'), await Array.fromAsync(names, () => freePort())];
      token = await issueToken(SECRET, 'operator', RIGHTS);
      nodes = names.map((name, i) => {
        const { tlsCertFile, tlsKeyFile } = authority.issue().files;
        const node = new Member(
          dir,
          runs,
          name,
          ...[`--data-dir=${name}`, `--replicas=${Math.min(2, names.length)}`, '--resume-window=30s'],
          ...[`--mesh-port=${ports[i]}`, `--join=${ports.map((port) => `127.0.0.1:${port}`)}`],
          ...[`--tls-cert-file=${tlsCertFile}`, `--tls-key-file=${tlsKeyFile}`],
        );
        node.env = { FLOWBUS_AUTH_SECRET: SECRET, FLOWBUS_MESH_SECRET: SECRET.toUpperCase() };
        node.token = token;
        return node;
      });
      await Promise.all(nodes.map((node) => node.start()));
      if (nodes.length > 1) await untilComplete(nodes);
      // Both mailboxes live on the first node, and the commands enter at the last.
      other = await join('other', nodes[0]);
      await other.work('chat', () => 'hello');
      const asker = await join('asker', nodes[0]);
      let sent = 0;
      const submit = async (): Promise<void> => {
        while (sent < TASKS)
          await asker.task({ capability: 'review' }, { n: sent++ }, { tenant: 'acme', waitForWorker: true });
      };
      await Promise.all(Array.from({ length: 500 }, submit));
    });

    after(async () => {
      await agents.close();
      await endAll(runs);
    });

    /** The sorted times of the tasks that another tenant runs, one after the other, while `work` lasts. */
    async function timesBeside(work: Promise<unknown>): Promise<number[]> {
      const times: number[] = [];
      let isOver = false;
      for (void work.finally(() => (isOver = true)); !isOver; await pause(20)) {
        const began = performance.now();
        await (await other.task({ capability: 'chat' }, '', { tenant: 'beta' })).result();
        times.push(performance.now() - began);
      }
      return times.sort((a, b) => a - b);
    }

    function show(times: readonly number[]): string {
      const at = (share: number): string => times[Math.floor(share * (times.length - 1))].toFixed(0);
      return `${times.length} other tasks took ${at(0.5)} ms (median), ${at(0.99)} ms (p99), ${at(1)} ms (longest)`;
    }

    it('is cancelled, retried and deleted in a minute each, while another tenant goes on', async () => {
      console.log(`      no command: ${show(await timesBeside(pause(2000)))}`);
      const slow: string[] = [];
      for (const line of ['cancel', 'retry --state cancelled', 'cancel', 'rm']) {
        const began = performance.now();
        const access = ['--url', nodes.at(-1)!.url, '--ca-file', authority.caFile];
        const run = new Run(['task', ...line.split(' '), '--tenant=acme', '--yes', '--json', ...access], {
          FLOWBUS_TOKEN: token,
        });
        runs.push(run);
        const times = await timesBeside(run.ended);
        const ms = performance.now() - began;
        console.log(`      ${line}: ${TASKS} tasks in ${(ms / 1000).toFixed(1)} s; ${show(times)}`);
        const last = run.lines.at(-1)?.slice(0, 500);
        assert.equal(await run.ended, 0, `${last} ${run.err}`);
        const { changed, deleted } = JSON.parse(last!);
        assert.equal(changed ?? deleted, TASKS);
        if (ms > COMMAND_LIMIT || times.at(-1)! > TASK_LIMIT) slow.push(line);
      }
      assert.deepEqual(slow, []);
    });
  };
}
