/** Forecasts on a real broker, whose minutes last 50 ms. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';
import type { BrokerConfig } from '../../lib/config/index.js';
import type { RecoveryPage, ShownEntry } from '../../lib/telemetry/recovery.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import type { Trends } from '../../shards/primary/recovery/trends.js';
import { closeAgents, fetchPage, join, metric, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MINUTE = 50;
const MAILBOX = 'group:scans:scan.*';

describe('the forecasts of a node with four shards', function () {
  this.timeout(120_000);
  let dataDir: string;
  let node: RunningNode;

  async function start(config: Partial<BrokerConfig> = {}): Promise<void> {
    const settings = { node: 'node-a', shards: 4, dataDir, mailboxMessages: 400, ...config };
    node = await startBroker(settings, { timing: { forecastInterval: MINUTE } });
  }

  async function restart(config: Partial<BrokerConfig> = {}): Promise<void> {
    await closeAgents();
    await node.stop();
    await start(config);
  }

  before(async () => {
    dataDir = tempDir('forecasts');
    writeFileSync(`${dataDir}/trends.json`, '{"levels":[7]}');
    await start();
  });
  after(async () => {
    await closeAgents();
    await node.kill();
  });

  /** Other programs may fill the disk of this machine, so a test looks only at its own subject. */
  async function forecastsOf(name: string): Promise<ShownEntry[]> {
    const { entries }: RecoveryPage = JSON.parse((await fetchPage(node, '/v1/recovery')).body);
    return entries.filter(({ kind, subject }) => kind === 'forecast' && subject.name === name);
  }

  async function repeatUntilForecast(name: string, step: () => Promise<unknown>): Promise<ShownEntry> {
    while ((await forecastsOf(name)).length === 0) await step();
    return (await forecastsOf(name))[0];
  }

  /** The workers of `ocr` and `review` work for `ms`. Those of `review` also wait `answerMs` for an answer. */
  async function serve(
    ms: { ocr: number; review: number },
    answerMs: number,
  ): Promise<() => Promise<unknown>> {
    const worker = await join(node.url, 'worker');
    await worker.work('ocr', () => pause(ms.ocr), { concurrency: 10 });
    await worker.work('review', (task) => task.ask('Go on?').then(() => pause(ms.review)), {
      concurrency: 10,
    });
    const asker = await join(node.url, 'asker');
    const onQuestion = () => pause(answerMs, 'yes');
    const ask = async (capability: string) => (await asker.task({ capability }, '', { onQuestion })).result();
    return () => Promise.all(Array.from({ length: 20 }, (_, i) => ask(i % 2 === 0 ? 'ocr' : 'review')));
  }

  it('warn of a mailbox that fills, until it is drained', async () => {
    const gone = await join(node.url, 'scanner');
    await gone.subscribe('scan.*', () => {}, { group: 'scans' });
    await gone.close();
    const camera = await join(node.url, 'camera');
    const { state, why, what } = await repeatUntilForecast(MAILBOX, () =>
      Promise.all([camera.publish('scan.page', 'x', { assured: true }), pause(MINUTE)]),
    );
    assert.equal(state, 'active');
    assert.match(why, /^Mailbox group:scans:scan\.\* is full in [\d.]+ s\./);
    assert.match(what, /^Add consumers/);
    await until('a counted warning', async () => (await metric(node, 'flowbus_forecasts')) > 0);

    await (await join(node.url, 'scanner')).subscribe('scan.*', () => {}, { group: 'scans' });
    await until('its end', async () => (await forecastsOf(MAILBOX))[0].state === 'done');
  });

  it('warn of tasks that take longer than before a restart, and not of slower answers', async () => {
    const usual = await serve({ ocr: 20, review: 250 }, 0);
    const stored = (): Trends => JSON.parse(readFileSync(`${dataDir}/trends.json`, 'utf8'));
    while (stored().paces.filter(({ batches }) => batches.length >= 8).length < 2) await usual();
    await restart();
    const slow = await serve({ ocr: 600, review: 0 }, 800);
    const { why } = await repeatUntilForecast('ocr', slow);
    assert.match(why, /^The tasks of capability ocr take [\d.]+ times as long as they used to/);
    await slow();
    assert.deepEqual(await forecastsOf('review'), []);
  });

  it('end with --recovery off', async () => {
    await restart({ recovery: 'off' });
    assert.deepEqual(
      (await forecastsOf('ocr')).map(({ state }) => state),
      ['done'],
    );
    assert.equal(await metric(node, 'flowbus_forecasts'), 0);
  });

  it('warn before the archive deletes tasks, and neither act nor fail readiness once it is full', async () => {
    await restart({ dataDir: tempDir('forecasts'), archiveSize: 8 * 1024 * 1024, recovery: 'auto' });
    const agent = await join(node.url, 'painter');
    await agent.work('paint', () => randomBytes(16 * 1024));
    const paint = async () =>
      Promise.all([(await agent.task({ capability: 'paint' }, '')).result(), pause(MINUTE / 2)]);
    const warning = async () => (await forecastsOf('node-a')).find(({ subject }) => subject.kind === 'node');
    const evicted = () => metric(node, 'flowbus_archive_evicted_total');

    while ((await warning()) === undefined) await paint();
    assert.equal(await evicted(), 0);
    assert.match((await warning())!.what, /free space there, or raise archiveSize\.$/);

    while ((await evicted()) === 0) await paint();
    await until('a full archive', async () =>
      (await warning())!.why.startsWith('The archive of node-a is full now.'),
    );
    assert.equal((await fetchPage(node, '/readyz')).status, 200);
    const { entries }: RecoveryPage = JSON.parse((await fetchPage(node, '/v1/recovery')).body);
    assert.ok(entries.every(({ steps }) => steps.length === 0));
  });
});
