/** Three nodes with `--recovery auto` meet four faults. A planner that knows one URL gets all its results. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { Socket } from 'node:net';
import { fileURLToPath } from 'node:url';
import { WebSocket } from 'ws';
import type { Agent } from '../../lib/client/index.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import type { RecoveryPage, ShownEntry } from '../../lib/telemetry/recovery.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const WORKER = fileURLToPath(new URL('./healing-worker.js', import.meta.url));
const PATIENT = { limit: 90_000 };

/** Publishes low messages as fast as the node reads them. The frames are ready-made, so only the node gets busy. */
async function flood(url: string): Promise<WebSocket> {
  const client = new WebSocket(url).on('error', () => {});
  let socket!: Socket;
  client.on('upgrade', (response) => {
    socket = response.socket;
  });
  await once(client, 'open');
  client.send(JSON.stringify({ op: 'hello', agentId: 'flooder' }));
  const text = Buffer.from(JSON.stringify({ op: 'publish', topic: 'noise', data: 1, priority: 'low' }));
  // A final text frame whose mask is zero.
  const frame = Buffer.concat([Buffer.from([0x81, 0x80 | text.length, 0, 0, 0, 0]), text]);
  const burst = Buffer.concat(Array(20_000).fill(frame));
  const pour = (error?: Error | null): void => void (error || socket.write(burst, pour));
  pour();
  return client;
}

describe('three nodes that heal themselves (alone)', function () {
  this.timeout(300_000);
  const runs: Run[] = [];
  let members: Member[];
  /** The planner's only node, which is also the acting one; a node to flood; and a node to ask. */
  let first: Member;
  let flooded: Member;
  let witness: Member;
  let planner: Agent;
  let supervisor: Run;

  async function get<T>(path: string): Promise<T> {
    return (await (await fetch(witness.url.replace('ws', 'http') + path)).json()) as T;
  }

  const story = async (): Promise<ShownEntry[]> =>
    [...(await get<RecoveryPage>('/v1/recovery')).entries].reverse();

  async function untilRecorded(matches: (entry: ShownEntry) => boolean): Promise<void> {
    let entries: ShownEntry[] = [];
    const look = async (): Promise<boolean> => {
      entries = await story();
      return entries.some(matches);
    };
    await until(() => `${matches} in ${JSON.stringify(entries, null, 1)}`, look, PATIENT);
  }

  async function double(number: number, blocks = false): Promise<void> {
    const task = await planner.task({ capability: 'double' }, { number, blocks });
    assert.equal((await task.result()).json(), 2 * number);
  }

  before(async () => {
    const dir = tempDir('healing');
    const ports = await Promise.all([freePort(), freePort(), freePort()]);
    members = ports.map((port, i) => {
      const seeds = ports.filter((other) => other !== port).map((other) => `--join=127.0.0.1:${other}`);
      const flags = [
        '--recovery=auto',
        '--announce=auto',
        '--shards=4',
        '--replicas=2',
        '--resume-window=5s',
      ];
      return new Member(dir, runs, `n${i}`, ...flags, `--data-dir=n${i}`, `--mesh-port=${port}`, ...seeds);
    });
    [first, flooded, witness] = members;
    await Promise.all(members.map((member) => member.start()));
    await untilComplete(members);
    const supervise = ['supervise', '--capability=double', '--min=2', '--max=4', '--grace=1s'];
    supervisor = new Run([...supervise, '--', process.execPath, WORKER], { FLOWBUS_URL: first.url });
    runs.push(supervisor);
    planner = (await join(first.url, 'planner')).on('error', () => {});
    const hasWorkers = async (): Promise<boolean> =>
      (await get<MailboxPage>('/v1/mailboxes')).mailboxes?.some(({ consumers }) => consumers === 2);
    await until('two workers', hasWorkers, PATIENT);
  });
  after(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('record no action without a fault', async () => {
    // This takes longer than a worker needs to become stuck and blamed.
    for (let number = 0; number < 35; number++) await double(number);
    assert.deepEqual(await story(), []);
  });

  it('give the planner all results through a backlog, a hang, a flood and a lost node, and tell the story', async () => {
    const results = Array.from({ length: 60 }, (_, number) => double(number));
    await untilRecorded(({ kind, what }) => kind === 'workers' && what.includes('runs 4'));

    results.push(double(100, true));
    const steady = setInterval(() => results.push(double(results.length)), 250);
    try {
      await untilRecorded(({ kind, state }) => kind === 'plan' && state === 'done');
      const flooder = await flood(flooded.url);
      await untilRecorded(
        ({ steps: [step] }) => step?.action === 'emergency' && step.state === 'done',
      ).finally(() => flooder.terminate());
      await untilRecorded(({ outcome }) => outcome.startsWith('The flood has ended'));
      await first.kill();
      await untilRecorded(({ kind }) => kind === 'node');
    } finally {
      clearInterval(steady);
    }
    await Promise.all([...results, double(101)]);

    const told = (await story()).map(
      ({ kind, subject, what, outcome }) => `${kind} ${subject.name}: ${what} ${outcome}`,
    );
    const chapters = [
      /^workers double: .* added/,
      /^plan double-.*: Route around .* restart its process.* gets work done again/,
      /^overload n1: /,
      /^plan n1: Let only the priorities critical, high, normal into node n1/,
      /^node n0: The cluster has given it up/,
    ];
    const places = chapters.map((chapter) => told.findIndex((line) => chapter.test(line)));
    assert.ok(
      places.every((place, i) => place > (places[i - 1] ?? -1)),
      told.join('\n'),
    );
    assert.equal(told.filter((line) => line.startsWith('plan double-')).length, 1, told.join('\n'));
  });
});
