/** The verdict on health, at all its doors, with real faults. The full disks need root. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { closeSync, constants, openSync, renameSync, rmSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import { canMount, fillDisk, mountDisk, unmountDisk } from '../../bench/failover/disks.js';
import type { Finding } from '../../lib/telemetry/finding.js';
import { ProxiedCluster } from '../chaos/proxied-cluster.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { eventually, PHONE, type Tab, untilCount, useBrowser } from './dashboard.js';

const REFUSES = 'The bus refuses work';
const NEEDS_ATTENTION = 'The bus takes work, but needs attention';

const pageOf = ({ url }: Member): string => `${url.replace('ws', 'http')}/`;
const panel = ({ page }: Tab, name: string) => page.getByRole('region', { name });
const sorted = (codes: Iterable<string>): string[] => [...new Set(codes)].sort();

/** Waits until the page, the command, `/readyz` and the metrics have exactly these codes. Returns the status of `/readyz`. */
async function expectAtAllDoors(tab: Tab, member: Member, ...codes: string[]): Promise<number> {
  const shown = tab.page.locator('[data-code]');
  let status = 0;
  await eventually(async () => {
    const onPage = await shown.evaluateAll((all) => all.map((one) => one.getAttribute('data-code')!));
    assert.deepEqual(sorted(onPage), sorted(codes));

    const check = new Command(['cluster', 'check', '--json', '--no-dial'], member.url);
    assert.equal(await check.exit(), Math.min(1, codes.length), check.err);
    const findings = check.lines.map((line) => JSON.parse(line) as Finding);
    const texts = await shown.allTextContents();
    assert.equal(findings.length, texts.length);
    for (const [i, { message }] of findings.entries()) assert.ok(texts[i].startsWith(message), message);

    const readiness = await member.fetch('/readyz');
    status = readiness.status;
    assert.deepEqual(
      sorted(((await readiness.json()) as { findings?: string[] }).findings ?? []),
      sorted(codes),
    );

    const metrics = await (await member.fetch('/metrics')).text();
    const withLevel = (level: string): string[] =>
      sorted(
        metrics.matchAll(new RegExp(`^flowbus_finding{code="(.+)"} ${level}$`, 'gm')).map(([, code]) => code),
      );
    assert.deepEqual(withLevel('[12]'), sorted(codes));
    assert.deepEqual(
      withLevel('2'),
      sorted(findings.flatMap(({ event, refuses }) => (refuses ? event : []))),
    );
  });
  return status;
}

describe('the findings about a lone broker', function () {
  this.timeout(120_000);
  const open = useBrowser();
  const runs: Run[] = [];
  const dir = tempDir('findings');
  const dataDir = joinPath(dir, 'data');
  const broker = new Member(
    dir,
    runs,
    'solo',
    '--data-dir=data',
    '--shards=2',
    '--min-shards=2',
    '--mailbox-messages=20',
    '--mailbox-size=1MiB',
    '--max-message=512KiB',
  );

  before(async () => {
    if (canMount()) mountDisk(dataDir);
    await broker.start();
  });
  afterEach(closeAgents);
  after(async () => {
    await endAll(runs);
    unmountDisk(dataDir);
  });

  it('name the dead letters that fill a mailbox, and lead to them', async () => {
    const tab = await open(pageOf(broker));
    await expectAtAllDoors(tab, broker);
    const agent = (await join(broker.url)).on('error', () => {});
    await agent.subscribe('print', (job) => job.nack(new Error('no paper'), { retry: false }), {
      group: 'printers',
    });
    const publish = () => agent.publish('print', 'page', { assured: true });
    for (let n = 1; n <= 20; n++) {
      await publish();
      await until('the letter', async () => (await broker.metric('flowbus_dead_letters')) >= n - 5);
    }
    await assert.rejects(publish(), { code: 'MAILBOX_FULL' });

    assert.equal(await expectAtAllDoors(tab, broker, 'letters-fill-mailbox'), 200);
    await tab.sees(
      /dead letters fill 1 mailbox \(group:printers:print\).*replay or purge/,
      panel(tab, REFUSES),
    );
    await tab.picture('findings-letters');
    await panel(tab, REFUSES).getByRole('link').click();
    await tab.sees('no paper');
    await tab.go('Mailboxes');
    await tab.sees('full of dead letters', tab.rows('Mailboxes', 'group:printers:print'));

    await broker.fetch('/v1/dead-letters?all=true', { method: 'DELETE' });
    await tab.sees(/^ok$/, tab.rows('Mailboxes', 'group:printers:print'));
    await publish();
  });

  it('name a mailbox that is too full for large tasks', async () => {
    const agent = await join(broker.url);
    await (await agent.work('scan', () => {})).stop();
    const submit = () => agent.task({ capability: 'scan' }, randomBytes(400_000));
    const tasks = [await submit(), await submit()];
    await assert.rejects(submit(), { code: 'MAILBOX_FULL' });
    const tab = await open(pageOf(broker));
    await tab.sees(/waiting work fills 1 mailbox \(capability:scan\)/, panel(tab, REFUSES));
    for (const task of tasks) await task.cancel();
    await untilCount(tab.page.getByText('capability:scan)'), 0);
  });

  it('name a full disk, also in the row of each mailbox', async function () {
    if (!canMount()) this.skip();
    const agent = await join(broker.url);
    await agent.work('review', () => {});
    const ballast = await fillDisk(dataDir);
    const tab = await open(pageOf(broker), PHONE);
    await tab.sees(/solo cannot store, because its disk is full: free some space/, panel(tab, REFUSES));
    await assert.rejects(agent.task({ capability: 'review' }, 'x'.repeat(50_000)), { code: 'JOURNAL_FULL' });
    assert.equal(await expectAtAllDoors(tab, broker, 'node-sick'), 200);
    await tab.picture('findings-disk-phone');
    await tab.go('Mailboxes');
    await tab.sees('disk full', tab.rows('Mailboxes', 'review'));
    await tab.picture('findings-rows-phone');
    rmSync(ballast);
    await tab.sees(/^ok$/, tab.rows('Mailboxes', 'review'));
  });
});

describe('the findings about three nodes', function () {
  this.timeout(180_000);
  const open = useBrowser();
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  let a: Member;
  let capabilities: string[];

  before(async () => {
    await cluster.start(['--shards=1'], canMount() ? mountDisk : undefined);
    a = cluster.member('a');
    capabilities = cluster.capabilities();
    const worker = await join(a.url);
    for (const capability of capabilities) await worker.work(capability, () => {});
    await closeAgents();
  });
  beforeEach(() => cluster.untilWhole(capabilities.length));
  afterEach(closeAgents);
  after(async () => {
    await cluster.stop();
    for (const name of cluster.names) unmountDisk(cluster.dataDirOf(name));
  });

  it('differ on the two sides of a partition', async () => {
    const c = cluster.member('c');
    for (const other of 'ab') cluster.lines.cut('c', other);
    const [minority, majority] = [await open(pageOf(c)), await open(pageOf(a))];
    await eventually(() =>
      minority.sees(
        /c hears no majority .* calls under a quota wait\. Start a or b/,
        panel(minority, REFUSES),
      ),
    );
    assert.equal(
      await expectAtAllDoors(minority, c, 'no-majority', 'trouble', 'mailboxes-wait', 'copies-missing'),
      503,
    );
    await minority.picture('findings-minority');
    assert.equal(await expectAtAllDoors(majority, a, 'node-down'), 200);
    await majority.sees(/c is dead/, panel(majority, NEEDS_ATTENTION));
    await majority.picture('findings-majority');
    for (const other of 'ab') cluster.lines.heal('c', other);
    await expectAtAllDoors(minority, c);
  });

  it('name a disk that hangs', async () => {
    // A write to a pipe waits for a reader.
    const [pipe, probe] = ['pipe', 'probe'].map((name) => joinPath(cluster.dataDirOf('b'), name));
    execFileSync('mkfifo', [pipe]);
    renameSync(pipe, probe);
    const tab = await open(pageOf(a));
    try {
      await eventually(() =>
        tab.sees(
          /b cannot store, because its disk does not answer.*take over its work/,
          panel(tab, NEEDS_ATTENTION),
        ),
      );
      assert.equal(await expectAtAllDoors(tab, a, 'node-sick'), 200);
    } finally {
      const reader = openSync(probe, constants.O_RDONLY | constants.O_NONBLOCK);
      rmSync(probe);
      await expectAtAllDoors(tab, a).finally(() => closeSync(reader));
    }
  });

  it('say that work is refused while one node is dead and the disk of another is full', async function () {
    if (!canMount()) this.skip();
    await cluster.member('c').kill();
    const tab = await open(pageOf(a));
    await expectAtAllDoors(tab, a, 'node-down');
    await fillDisk(cluster.dataDirOf('b'));
    await tab.sees(
      /b cannot store, because its disk is full: free some space.*are refused/,
      panel(tab, REFUSES),
    );
    await tab.sees(/c is (suspect|dead)/, panel(tab, REFUSES));
    // A load balancer must still reach the nodes, because only their workers can make room.
    for (const name of 'ab') assert.equal((await cluster.member(name).fetch('/readyz')).status, 200);
    await tab.picture('findings-dead-and-full');
    const phone = await open(pageOf(a), PHONE);
    await panel(phone, REFUSES).waitFor();
    await phone.picture('findings-dead-and-full-phone');
  });
});
