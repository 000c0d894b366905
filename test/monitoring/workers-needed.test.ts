/** The query of prometheus-adapter, against two nodes and the real Prometheus. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { isDeepStrictEqual } from 'node:util';
import { parse } from 'yaml';
import type { Agent } from '../../lib/client/index.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { type Labels, Prometheus, requirePrometheus } from './prometheus.js';

const VALUES = new URL('../../../ops/kubernetes/adapter-values.yaml', import.meta.url);
const [RULE] = parse(readFileSync(VALUES, 'utf8')).rules.external;
const CAPABILITIES = Array.from({ length: 24 }, (_, i) => `skill-${i}`);

describe('the workers that capabilities need, on two nodes with four shards and copies', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  let nodes: Member[];
  let prometheus: Prometheus;
  let planner: Agent;

  const call = (path: string, method = 'GET') =>
    fetch(`${nodes[0].url.replace('ws', 'http')}${path}`, { method });

  /** Asks as the adapter does for an autoscaler in the namespace `bus`. */
  async function reach(needed: (index: number) => number): Promise<void> {
    const query = RULE.metricsQuery
      .replace('<<.Series>>', 'flowbus_workers_needed')
      .replace('<<.LabelMatchers>>', 'namespace="bus"');
    const expected = Object.fromEntries(CAPABILITIES.map((name, i) => [name, needed(i)]));
    let seen = {};
    await until(
      () => `${JSON.stringify(expected)}, not ${JSON.stringify(seen)}`,
      async () => {
        type Result = { result: { metric: Labels; value: [number, string] }[] };
        const { result } = await prometheus.ask<Result>('query', { query });
        seen = Object.fromEntries(result.map(({ metric, value }) => [metric.capability, Number(value[1])]));
        return isDeepStrictEqual(seen, expected);
      },
    );
  }

  before(async () => {
    requirePrometheus();
    const dir = tempDir('needed');
    const member = (name: string, ...more: string[]) =>
      new Member(
        dir,
        runs,
        name,
        '--shards=4',
        '--min-shards=4',
        '--replicas=2',
        '--mesh-port=0',
        `--data-dir=${name}`,
        ...more,
      );
    nodes = [member('node-a')];
    await nodes[0].start();
    nodes.push(member('node-b', '--join', nodes[0].address));
    await nodes[1].start();
    await untilComplete(nodes);
    const targets = nodes.map(({ url }) => new URL(url).host);
    prometheus = await Prometheus.start(targets, runs, { namespace: 'bus' });
    planner = await join(nodes[0].url, 'planner');
    const worker = await join(nodes[1].url, 'first');
    await Promise.all(
      CAPABILITIES.map((capability) => worker.work(capability, () => 'ok', { concurrency: 1 })),
    );
    await worker.close();
  });
  after(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('are 0 while nothing waits, in one series for each capability', async () => {
    await reach(() => 0);
    // The steps of that query may end a second before the latest scrape.
    let series: Labels[] = [];
    await until('all series', async () => {
      series = await prometheus.series(RULE.seriesQuery);
      return series.length >= CAPABILITIES.length;
    });
    assert.deepEqual(series.map(({ capability }) => capability).sort(), CAPABILITIES.toSorted());
    assert.equal(new Set(series.map(({ instance }) => instance)).size, 2);
  });

  it('follow the backlog, and the floor of a scale action', async () => {
    const asks = CAPABILITIES.flatMap((capability, i) =>
      Array.from({ length: i % 4 }, () => planner.task({ capability }, 'x')),
    );
    await Promise.all(asks);
    await reach((i) => i % 4);
    const { mailboxes } = (await (await call('/v1/mailboxes')).json()) as MailboxPage;
    assert.ok(new Set(mailboxes.map(({ shard }) => shard)).size > 1);

    for (const capability of CAPABILITIES.slice(0, 8))
      assert.ok((await call(`/v1/recovery/scale?capability=${capability}&workers=2`, 'POST')).ok);
    await reach((i) => (i < 8 ? Math.max(2, i % 4) : i % 4));
  });
});
