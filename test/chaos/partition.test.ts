/** One of three real nodes loses the network, and returns after the others have ended its tasks. */
import assert from 'node:assert/strict';
import { mailboxName } from '../../lib/mailbox.js';
import { heaviest } from '../../shards/cluster/home-nodes.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { PairLines } from './pair-lines.js';

const NAMES = ['a', 'b', 'c'];

/** One capability for each pair of home and copy. */
function capabilities(): string[] {
  const byPair = new Map<string, string>();
  for (let n = 0; byPair.size < 6; n++) {
    const mailbox = `capability:skill-${n}`;
    const home = heaviest(mailbox, NAMES);
    const others = NAMES.filter((name) => name !== home);
    byPair.set(home + heaviest(mailboxName('copy', home, mailbox), others), `skill-${n}`);
  }
  return [...byPair.values()];
}

describe('a node that was cut off', function () {
  this.timeout(180_000);
  const runs: Run[] = [];
  const lines = new PairLines();

  after(async () => {
    await closeAgents();
    await endAll(runs);
    lines.close();
  });

  // The last name wins a tie between two homes. `majority.test.ts` cuts off each node in turn.
  it('undoes no result and no cancel when it returns', async () => {
    const dir = tempDir('partition');
    const ports = new Map<string, number>();
    const members: Member[] = [];
    for (const name of NAMES) {
      const port = await freePort();
      const flags = ['--shards=1', '--replicas=2', `--data-dir=${name}`, `--mesh-port=${port}`];
      members.push(new Member(dir, runs, name, ...flags, ...(await lines.flagsOf(name, ports))));
      await members.at(-1)!.start();
      ports.set(name, port);
    }
    const [a, b, c] = members;
    const untilWhole = (mailboxes: number): Promise<void> =>
      until(
        `three linked nodes with ${mailboxes} mailboxes and their copies`,
        async () =>
          (await Promise.all(members.map((member) => member.nodes()))).every((nodes) => {
            const sum = (key: 'mailboxes' | 'copies') => nodes.reduce((n, node) => n + (node[key] ?? 0), 0);
            const whole = nodes.filter(({ uncopied }) => uncopied === 0);
            return whole.length === 3 && sum('mailboxes') === mailboxes && sum('copies') === mailboxes;
          }),
        { limit: 60_000 },
      );
    await untilWhole(0);

    const [worker, asker] = await Promise.all([join(a.url, 'worker'), join(b.url, 'asker')]);
    let begun = 0;
    let finish = (): void => {};
    const mayFinish = new Promise<void>((resolve) => {
      finish = resolve;
    });
    const work = async (): Promise<string> => {
      const run = ++begun;
      await mayFinish;
      return `result of run ${run}`;
    };
    for (const capability of capabilities()) await worker.work(capability, work, { atOnce: 2 });
    const submit = () => Promise.all(capabilities().map((capability) => asker.task({ capability }, '')));
    const [finished, cancelled] = [await submit(), await submit()];
    await until('all handlers', () => begun === 12);
    await untilWhole(6);

    for (const other of 'ab') lines.cut('c', other);
    await until('the warning of c', () => c.run!.err.includes('hears no majority'));
    await until('the takeover', async () => {
      const nodes = await a.nodes();
      return nodes[0].mailboxes! + nodes[1].mailboxes! === 6;
    });
    await Promise.all(cancelled.map((task) => task.cancel()));
    finish();
    const results = await Promise.all(finished.map(async (task) => (await task.result()).text()));
    const begunBefore = begun;

    lines.heal('c', 'b');
    await until('c to hear a through b', async () => (await c.stateOf('a')) === 'alive', { limit: 60_000 });
    lines.heal('c', 'a');
    await untilWhole(6);
    const endOf = async ({ address }: { address: string }): Promise<string | undefined> => {
      const response = await fetch(`${c.url.replace('ws', 'http')}/v1/tasks/${encodeURIComponent(address)}`);
      const { task, result } = (await response.json()) as {
        task?: { state: string };
        result?: { data: string };
      };
      return task?.state === 'done' ? result?.data : task?.state;
    };
    assert.deepEqual(await Promise.all(finished.map(endOf)), results);
    assert.deepEqual(await Promise.all(cancelled.map(endOf)), Array(6).fill('cancelled'));
    assert.equal(begun, begunBefore);
  });
});
