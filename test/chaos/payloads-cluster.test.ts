/** Large payloads between the nodes of a cluster with copies. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { MailboxPage } from '../../lib/mailbox.js';
import { closeAgents, join, metric } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MiB = 1024 * 1024;
const PATIENT = { limit: 60_000 };

describe('large payloads on three nodes with copies', function () {
  this.timeout(180_000);

  const runs: Run[] = [];
  let members: Member[];

  before(async () => {
    const dir = tempDir('payloads-cluster');
    const ports = await Promise.all([freePort(), freePort(), freePort()]);
    members = ports.map((port, i) => {
      const seeds = ports.filter((other) => other !== port).map((other) => `--join=127.0.0.1:${other}`);
      const flags = ['--shards=2', '--min-shards=2', '--replicas=2', '--resume-window=5s'];
      return new Member(dir, runs, `n${i}`, ...flags, `--data-dir=n${i}`, `--mesh-port=${port}`, ...seeds);
    });
    await Promise.all(members.map((member) => member.start()));
    await untilComplete(members);
  });
  afterEach(closeAgents);
  after(() => endAll(runs));

  const metricOf = ({ url }: Member, name: string, ...labels: string[]): Promise<number> =>
    metric({ address: { host: '127.0.0.1', port: Number(new URL(url).port) } }, name, ...labels);

  async function homeOf(name: string, asked: Member): Promise<Member> {
    let home: Member | undefined;
    await until(name, async () => {
      const page = (await (
        await fetch(`${asked.url.replace('ws', 'http')}/v1/mailboxes`)
      ).json()) as MailboxPage;
      home = members.find((member) =>
        page.mailboxes?.some((one) => one.name === name && one.node === member.name),
      );
      return home !== undefined;
    });
    return home!;
  }

  it('brings a live payload to another node once for all its readers, and frees it when all have read', async () => {
    const [here, ...others] = members;
    const shot = randomBytes(2 * MiB);
    const got: boolean[] = [];
    for (let i = 0; i < 16; i++) {
      const reader = await join(others[i % 2].url, `reader-${i}`);
      await (await reader.subscribe('shots', (msg) => got.push(shot.equals(msg.payload)))).everywhere();
    }
    const camera = await join(here.url, 'camera');

    const before = await metricOf(here, 'flowbus_link_bytes_total', 'direction="out"');
    camera.publish('shots', shot);
    await until('all readers', () => got.length === 16, PATIENT);
    assert.ok(got.every(Boolean));
    await until('an empty pool', async () => (await metricOf(here, 'flowbus_payload_pool_bytes')) === 0);
    const sent = (await metricOf(here, 'flowbus_link_bytes_total', 'direction="out"')) - before;
    assert.ok(sent > 2 * shot.length && sent < 8 * shot.length, `${sent} bytes have left the pool`);
  });

  it('carries a task of 10 MiB and its result byte for byte, while the node of the task is killed', async () => {
    const [file, report] = [randomBytes(10 * MiB), randomBytes(10 * MiB)];
    const founder = await join(members[0].url);
    await founder.work('review', () => {});
    await founder.close();
    const home = await homeOf('capability:review', members[0]);
    const [near, far] = members.filter((member) => member !== home);

    const planner = await join(near.url, 'planner');
    await homeOf('capability:review', near);
    const task = await planner.task({ capability: 'review' }, file);
    await home.kill();
    // The sender's pool has dropped the file, so the worker can get it only from the copy.
    await until('an empty pool', async () => (await metricOf(near, 'flowbus_payload_pool_bytes')) === 0);
    await until('a takeover', async () => (await homeOf('capability:review', far)) !== home, PATIENT);

    const worker = await join(far.url, 'worker');
    const got: boolean[] = [];
    await worker.work('review', ({ payload }) => {
      got.push(file.equals(payload));
      return report;
    });
    assert.ok(report.equals((await task.result()).payload));
    assert.deepEqual(got, [true]);

    // The node comes back with the open task in its journal, and sends its parts to the new home.
    await home.start();
    await untilComplete(members);
    await until(
      'one home',
      async () => {
        const page = (await (
          await fetch(`${near.url.replace('ws', 'http')}/v1/mailboxes`)
        ).json()) as MailboxPage;
        return page.missing?.length === 0 && page.mailboxes.length === 1;
      },
      PATIENT,
    );
    const [found] = (await planner.tasks()).tasks;
    assert.ok(report.equals((await found.result()).payload));
    assert.deepEqual(got, [true]);
  });
});
