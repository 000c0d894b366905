/** `flowbus cluster rebalance` on real nodes, while tasks and jobs run. */
import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent } from '../../lib/client/index.js';
import { FlowbusError } from '../../lib/errors.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const CAPABILITIES = ['ocr', 'review', 'search', 'summary'];
const GROUPS = ['audit', 'billing', 'index'];
const PATIENT = { limit: 60_000 };

/** Keeps every mailbox busy with short work, and with one task or job that lasts until `end`. */
class Load {
  /** The payloads of all tasks and jobs that were given out, and of all calls of handlers. */
  readonly given: string[] = [];
  readonly runs: string[] = [];
  readonly #loops: Promise<unknown>[] = [];
  #isOver = false;

  /** Creates the mailboxes. */
  async serve(worker: Agent): Promise<void> {
    const run = async (id: string): Promise<string> => {
      this.runs.push(id);
      if (id.endsWith('long')) await until('the end of the load', () => this.#isOver, { limit: 240_000 });
      return id;
    };
    for (const capability of CAPABILITIES)
      await worker.work(capability, (task) => run(task.text()), { concurrency: 4 });
    for (const group of GROUPS)
      await worker.subscribe(`jobs.${group}`, async (job) => void (await run(job.text())), { group });
  }

  async begin(asker: Agent): Promise<void> {
    for (const capability of CAPABILITIES)
      this.#repeat(capability, async (id) => {
        const task = await asker.task({ capability }, id);
        assert.equal((await task.result()).text(), id);
      });
    for (const group of GROUPS) this.#repeat(group, (id) => publish(asker, `jobs.${group}`, id));
    const running = (): number => this.runs.filter((id) => id.endsWith('long')).length;
    await until('the long work', () => running() === CAPABILITIES.length + GROUPS.length);
  }

  #repeat(name: string, give: (id: string) => Promise<void>): void {
    const one = (id: string): Promise<void> => {
      this.given.push(id);
      return give(id);
    };
    const many = async (): Promise<void> => {
      for (let n = 0; !this.#isOver; n++) await Promise.all([one(`${name}-${n}`), pause(50)]);
      await one(`${name}-last`);
    };
    this.#loops.push(one(`${name}-long`), many());
  }

  async end(): Promise<void> {
    this.#isOver = true;
    await Promise.all(this.#loops);
  }
}

/** A mailbox refuses publishes while it switches nodes. */
async function publish(agent: Agent, topic: string, id: string): Promise<void> {
  const isStored = (): Promise<boolean> =>
    agent.publish(topic, id, { assured: true, messageId: id }).then(
      () => true,
      (error) => {
        if (error instanceof FlowbusError && error.code === 'MAILBOX_UNAVAILABLE') return false;
        throw error;
      },
    );
  await until(`the ack of ${id}`, isStored, PATIENT);
}

for (const [replicas, shards] of [
  [1, 1],
  [2, 4],
])
  describe(`flowbus cluster rebalance with replicas ${replicas} and shards ${shards}`, function () {
    this.timeout(240_000);
    const runs: Run[] = [];
    const members: Member[] = [];
    const load = new Load();
    let dir: string;

    async function addNode(): Promise<void> {
      const name = `n${members.length}`;
      const seed = members.slice(0, 1).map(({ address }) => `--join=${address}`);
      const flags = [
        `--shards=${shards}`,
        `--min-shards=${shards}`,
        `--replicas=${replicas}`,
        '--mesh-port=0',
      ];
      const member = new Member(dir, runs, name, ...flags, `--data-dir=${name}`, ...seed);
      await member.start();
      members.push(member);
      await untilComplete(members);
    }

    async function flowbus(line: string, { url }: Member = members[0]): Promise<Command> {
      const command = new Command(line.split(' '), url);
      await command.exit();
      return command;
    }

    async function rebalance(flags: string, member?: Member) {
      const { lines, err } = await flowbus(`cluster rebalance ${flags}`, member);
      assert.ok(lines.length > 0, err);
      const events = lines.map((line) => JSON.parse(line));
      const moves = events.slice(0, -1).map(({ mailbox, from, to }) => ({ mailbox, from, to }));
      return { moves: moves.sort((a, b) => a.mailbox.localeCompare(b.mailbox)), end: events.at(-1) };
    }

    async function mailboxes(): Promise<MailboxPage['mailboxes']> {
      const response = await fetch(`${members[0].url.replace('ws', 'http')}/v1/mailboxes`);
      return ((await response.json()) as MailboxPage).mailboxes;
    }

    after(async () => {
      await load.end().catch(() => {});
      await closeAgents();
      await endAll(runs);
    });

    it('gives new nodes their share, and runs each task and job once', async () => {
      dir = tempDir('rebalance');
      while (members.length < replicas) await addNode();
      await load.serve(await join(members[0].url, 'worker'));
      while (members.length < 3) await addNode();
      const hasReports = async (member: Member) => (await member.nodes()).every(({ journal }) => journal);
      for (const member of members) await until('the reports of all nodes', () => hasReports(member));
      await load.begin(await join(members[1].url, 'asker'));

      const places = async () => (await mailboxes()).map(({ name, node }) => [name, node]);
      const before = await places();
      const planned = await rebalance('--json --dry-run');
      assert.deepEqual(await places(), before);

      const { moves, end } = await rebalance('--json', members[2]);
      assert.deepEqual(moves, planned.moves);
      assert.deepEqual([end.mailboxes, end.nodes], [moves.length, planned.end.nodes]);
      await until('one home for each mailbox', async () => (await places()).length === before.length);
      const now = await places();
      const nodes = members.map(({ name: node }) => ({
        node,
        mailboxes: now.filter(([, home]) => home === node).length,
      }));
      assert.deepEqual(end.nodes, nodes);
      assert.deepEqual(nodes.map((node) => node.mailboxes).sort(), [2, 2, 3]);
      assert.match((await flowbus('cluster rebalance')).out, /^moved 0 mailboxes/);

      await load.end();
      await until('empty mailboxes', async () =>
        (await mailboxes()).every(({ waiting, unacked }) => waiting + unacked === 0),
      );
      assert.deepEqual(load.runs.toSorted(), load.given.toSorted());
      await until('the end of all spare copies', async () => {
        const all = await members[0].nodes();
        const copies = all.reduce((sum, node) => sum + node.copies!, 0);
        return copies === (replicas - 1) * before.length && all.every(({ uncopied }) => uncopied === 0);
      });
    });

    it('refuses while a node is away', async () => {
      await closeAgents();
      await endAll([members[2].run!]);
      await until('the goodbye', async () => (await members[0].stateOf('n2')) === 'left');
      assert.match((await flowbus('cluster rebalance')).err, /Node n2 is away.*CANNOT_REBALANCE/);
    });
  });
