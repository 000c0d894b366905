/** Three nodes announce their addresses. Agents that know one URL learn the others. */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Agent } from '../../lib/client/index.js';
import type { AgentBalance } from '../../lib/mesh.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const PATIENT = { limit: 60_000 };

describe('three nodes that announce their addresses', function () {
  this.timeout(180_000);

  const runs: Run[] = [];
  let members: Member[];

  before(async () => {
    const dir = tempDir('announce');
    const ports = await Promise.all([freePort(), freePort(), freePort()]);
    members = ports.map((port, i) => {
      const seeds = ports.filter((other) => other !== port).map((other) => `--join=127.0.0.1:${other}`);
      const shards = i === 0 ? 4 : 1;
      const flags = [
        `--shards=${shards}`,
        `--min-shards=${shards}`,
        '--announce=auto',
        // Otherwise the nodes may restart their workers for it after they are ready.
        '--replicas=2',
        '--resume-window=30s',
      ];
      return new Member(dir, runs, `n${i}`, ...flags, `--data-dir=n${i}`, `--mesh-port=${port}`, ...seeds);
    });
    await Promise.all(members.map((member) => member.start()));
    await untilComplete(members);
    for (const member of members) (await listener(member)).socket.close();
  });
  afterEach(closeAgents);
  after(() => endAll(runs));

  /** Connects a JSON client that asks for the addresses, and waits until it has those of all nodes. */
  async function listener({ url }: Member): Promise<JsonClient> {
    const client = await JsonClient.join(url, { addresses: true });
    await untilTold(client, members);
    return client;
  }

  function untilTold(client: JsonClient, live: readonly Member[]): Promise<void> {
    const told = (): string => String((client.all('addresses').at(-1)?.urls as string[] | undefined)?.sort());
    return until(told, () => told() === String(live.map(({ url }) => url).sort()), PATIENT);
  }

  async function rebalance(asked: Member, ...flags: string[]): Promise<AgentBalance> {
    const command = new Command(['cluster', 'rebalance', '--json', ...flags], asked.url);
    assert.equal(await command.exit(), 0, command.err);
    return JSON.parse(command.lines.at(-1)!).agents;
  }

  /** Waits until the directory of `asked` has `count` agents online. */
  function untilOnline({ url }: Member, count: number): Promise<void> {
    return until(`${count} agents`, async () => {
      const page = await (await fetch(`${url.replace('ws', 'http')}/v1/agents?online=true`)).json();
      return (page as { records: unknown[] }).records.length === count;
    });
  }

  it('moves idle agents without a lost or repeated task, and leaves the others connected', async () => {
    const [full, , asked] = members;
    const ended: string[] = [];
    const stay = (agent: Agent): Agent => agent.on('disconnect', () => ended.push(agent.agentId));
    const json = await JsonClient.joinAs(full.url, 'json');
    stay(await join(full.url, { learnAddresses: false }));
    const planner = stay(await join(full.url, { learnAddresses: false }));
    const busy = stay(await join(full.url, 'busy'));
    let finish: ((result: string) => void) | undefined;
    await busy.work('long', () => new Promise<string>((resolve) => (finish = resolve)));
    const long = await planner.task({ capability: 'long' }, 'go');
    await until('the long task', () => finish !== undefined);
    await untilOnline(asked, 4);
    assert.deepEqual(await rebalance(asked, '--dry-run'), { moved: 2, stayed: 0, unannounced: [] });
    assert.deepEqual(await rebalance(asked), { moved: 0, stayed: 2, unannounced: [] });

    const started: number[] = [];
    const gaps = new Set<Agent>();
    const workers = await Promise.all(Array.from({ length: 8 }, () => join(full.url)));
    for (const worker of workers) {
      worker.on('gap', () => gaps.add(worker)).on('message', () => {});
      await worker.work('echo', (task) => {
        started.push(Number(task.text()));
        return task.text();
      });
    }
    let asks = 0;
    let isOver = false;
    const asking = (async () => {
      for (; !isOver; asks++) {
        const task = await planner.task({ capability: 'echo' }, String(asks));
        assert.equal((await task.result()).text(), String(asks));
        // Workers that are busy with tasks would stay.
        await sleep(10);
      }
    })();
    // On a loaded machine an agent may answer too late, and then moves in a later run.
    const spread = (): number[] =>
      members.map(({ name }) => workers.filter(({ node }) => node === name).length);
    await until(
      () => `an even spread, not ${spread()}`,
      async () => (await rebalance(asked)).stayed === 0 && spread()[0] === 0,
      PATIENT,
    ).finally(() => {
      isOver = true;
    });
    await asking;
    assert.deepEqual(
      started,
      Array.from({ length: asks }, (_, i) => i),
    );
    await until('a gap for each agent that has moved', () => gaps.size === workers.length);
    finish!('done');
    assert.equal((await long.result()).text(), 'done');
    assert.deepEqual([ended, json.closed], [[], null]);
    json.socket.close();
  });

  it('answers each request with retry, and delivers or reports each publish, while the nodes restart in turn', async () => {
    const counts = { published: 0, delivered: 0, reported: 0 };
    for (const [i, member] of members.entries()) {
      const [mover, settled] = [
        await join(member.url, `mover-${i}`),
        await join(members[(i + 1) % 3].url, `settled-${i}`),
      ];
      let hasEnded = false;
      const seen = await settled.subscribe(`ticks.${i}`, (message) => {
        counts.delivered++;
        hasEnded ||= message.text() === 'end';
      });
      await seen.everywhere();
      // A lost reply would count as a lost message too, so another agent answers.
      const echo = await join(member.url, `echo-${i}`);
      for (const agent of [echo, settled])
        agent.on('message', (message) => message.text()).on('error', () => {});
      // The asker's node tells a new session from the one that it knew.
      const listed = { id: echo.agentId, online: true };
      await until('the record of the echo', async () => (await settled.agents(listed)).length === 1);
      mover.on('error', ({ code, cause }) => {
        if (code === 'MESSAGES_LOST') counts.reported += (cause as { lost: number }).lost;
      });
      const publish = (text: string): void => {
        mover.publish(`ticks.${i}`, text);
        counts.published++;
      };
      const answers: Promise<string>[] = [];
      const ask = (asker: Agent, { agentId }: Agent): void => {
        const reply = asker.request(agentId, 'hi', { retry: true, timeout: PATIENT.limit });
        answers.push(reply.then((answer) => answer.text(), String));
      };
      const load = setInterval(() => {
        publish('tick');
        ask(settled, echo);
        ask(echo, settled);
      }, 4);
      try {
        member.run!.child.kill('SIGTERM');
        await member.run!.ended;
        await until('another node', () => mover.connected && mover.node !== member.name, PATIENT);
      } finally {
        clearInterval(load);
      }
      await member.start();
      await untilComplete(members);
      publish('end');
      assert.deepEqual(new Set(await Promise.all(answers)), new Set(['hi']));
      await until(
        () => `each publish, of ${JSON.stringify(counts)}`,
        () => hasEnded && counts.delivered + counts.reported === counts.published,
      );
    }
  });

  it('keeps agents of one URL working when that node never comes back, and tells JSON clients that ask', async () => {
    const [lost, ...others] = members;
    const [asking, silent] = [await listener(others[0]), await JsonClient.join(others[0].url, {})];
    (await listener(lost)).socket.close();
    assert.deepEqual(
      (await lost.nodes()).map(({ announce }) => announce),
      members.map(({ url }) => url),
    );
    const learner = await join(lost.url, 'learner');
    learner.on('message', () => learner.node);
    const loyal = await join(lost.url, { learnAddresses: false, reconnect: { minDelay: 1, maxDelay: 20 } });
    const tried: string[] = [];
    loyal.on('reconnectFailed', ({ url }) => tried.push(url));
    const command = new Run(['reply', 'ok', '--agent-id', 'echo', '--url', lost.url]);
    runs.push(command);
    const asker = await join(others[0].url);
    const patient = { retry: true, timeout: 60_000 };
    await asker.request('echo', 'hi', patient);
    await asker.request('learner', 'where?', patient);

    await lost.kill();
    await until(
      'the learner on another node',
      () => learner.connected && learner.node !== lost.name,
      PATIENT,
    );
    await command.until('a new connection', () => command.err.includes('connected again'));
    assert.equal(
      (
        await (
          await join(members.find(({ name }) => name === learner.node)!.url)
        ).request('learner', 'where?', patient)
      ).text(),
      learner.node,
    );
    await until('several attempts', () => tried.length > members.length);
    assert.deepEqual(new Set(tried), new Set([`${lost.url}/`]));
    await untilTold(asking, others);
    assert.deepEqual(silent.all('addresses'), []);
    for (const { socket } of [asking, silent]) socket.close();
  });
});
