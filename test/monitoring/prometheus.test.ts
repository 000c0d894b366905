/** The files of ops/monitoring/, against the real Prometheus and the metrics of a real broker. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';
import { parse } from 'yaml';
import type { Agent } from '../../lib/client/index.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { CASES, type Course } from './alert-cases.js';
import { ALERTS, type Labels, Prometheus, promtool, requirePrometheus, writeConfig } from './prometheus.js';

interface Rule {
  alert: string;
  expr: string;
  labels: Labels;
  annotations: Labels;
}

interface Dashboard {
  templating: { list: { type: string; query: string }[] };
  panels: { title: string; targets?: { expr: string; legendFormat?: string }[] }[];
}

const read = (path: string): string => readFileSync(new URL(`../../../${path}`, import.meta.url), 'utf8');

const RULES: Rule[] = parse(readFileSync(ALERTS, 'utf8')).groups[0].rules;
const DASHBOARD: Dashboard = JSON.parse(read('ops/monitoring/grafana.json'));

/** This metric has a series only after a loss. chaos/archive-damage.test.ts causes one. */
const needsLoss = (query: string): boolean => query.includes('flowbus_archive_missing_tasks');

/** Fills in the variables, as Grafana does. */
function expand(query: string): string {
  return query
    .replaceAll('$job', 'flowbus')
    .replaceAll('$instance', '.+')
    .replaceAll('$__rate_interval', '1m');
}

const PANEL_QUERIES = DASHBOARD.panels.flatMap(({ title, targets = [] }) =>
  targets.map(({ expr, legendFormat = '' }) => ({ title, query: expand(expr), legend: legendFormat })),
);

/** The first group of each match. */
function found(pattern: RegExp, text: string): string[] {
  return [...text.matchAll(pattern)].map(([, group]) => group);
}

/** Each `metric{matchers}` of a query. A matcher that excludes a value is turned into one that needs it. */
function selectorsOf(query: string): string[] {
  return found(/\b((?:flowbus_\w+|up\b)(?:\{.*?\})?)/g, query).map((selector) =>
    selector.replaceAll('!=', '='),
  );
}

/** The labels by which a query groups or joins. */
function groupingOf(query: string): string[] {
  return found(/\b(?:by|without|on|ignoring) \((.*?)\)/g, query).flatMap((list) => list.split(', '));
}

describe('the alert rules', () => {
  before(requirePrometheus);

  function inputOf(course: Course): object[] {
    return Object.entries(course).map(([series, values]) => {
      const target = series.includes('instance=') ? 'job="flowbus"' : 'job="flowbus",instance="a"';
      return { series: series.replace('{', `{${target},`), values };
    });
  }

  function testRule({ alert }: Rule, course: Course, expected: object[]): Promise<void> {
    const check = { eval_time: '20m', alertname: alert, exp_alerts: expected };
    const test = { interval: '1m', input_series: inputOf(course), alert_rule_test: [check] };
    return promtool('test', 'rules', writeConfig({ rule_files: [ALERTS], tests: [test] }));
  }

  for (const rule of RULES) {
    it(`fire ${rule.alert} for its fault, and not for a near miss`, async () => {
      const { fires, quiet, labels, value } =
        CASES[rule.alert] ?? assert.fail('add a case to alert-cases.ts');
      const isOfCluster = rule.expr.includes('by (job, code)');
      const all: Labels = {
        job: 'flowbus',
        ...(!isOfCluster && { instance: 'a' }),
        ...labels,
        ...rule.labels,
      };
      // A label that the alert lacks would leave a hole in the text, and differ from this "undefined".
      const summary = rule.annotations.summary
        .replace('{{ $value }}', String(value))
        .replace(/\{\{ \$labels\.(\w+) \}\}/g, (_, name) => all[name]);
      await testRule(rule, fires, [{ exp_labels: all, exp_annotations: { ...rule.annotations, summary } }]);
      await testRule(rule, quiet, []);
    });
  }
});

describe('a Prometheus that scrapes a broker with a slow and a stuck agent', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  const work: Promise<void>[] = [];
  let isOver = false;
  let prometheus: Prometheus;

  async function flood(agent: Agent, topic: string): Promise<void> {
    const payload = 'x'.repeat(8192);
    for (; !isOver; await pause(10))
      if (!agent.publish(topic, payload)) await agent.drained().catch(() => {});
  }

  /** The error counter must rise between two scrapes. */
  async function provokeErrors(url: string): Promise<void> {
    const client = await JsonClient.joinAs(url, 'clumsy');
    for (; !isOver; await pause(500)) await client.ask({ op: 'subscribe', patterns: ['a..b'] }, 'error');
    await client.leave();
  }

  /** Some series appear only after the trouble has lasted a while. */
  async function seriesOf(query: string): Promise<Labels[]> {
    await until(`a series of ${query}`, async () => (await prometheus.series(query)).length > 0);
    return prometheus.series(query);
  }

  function assertLabels(series: readonly Labels[], names: readonly string[], where: string): void {
    const lacking = names.filter((name) => !series.every((labels) => name in labels));
    assert.deepEqual(lacking, [], `labels that do not exist, in ${where}`);
  }

  before(async () => {
    requirePrometheus();
    const flags = ['--shards=2', '--min-shards=2', '--mesh-port=0', '--backlog=128KiB', '--stall-limit=1s'];
    const node = new Member(tempDir('scraped'), runs, 'node-a', ...flags);
    await node.start();
    prometheus = await Prometheus.start([new URL(node.url).host], runs);
    const logger = await join(node.url, { agentId: 'logger', maxInFlight: 1 });
    await logger.subscribe('robot.state', () => pause(50));
    const frozen = await join(node.url, { agentId: 'frozen', maxInFlight: 1 });
    await frozen.subscribe('camera.frame', () => until('the end', () => isOver, { limit: 600_000 }));
    work.push(flood(await join(node.url, 'robot'), 'robot.state'));
    work.push(flood(await join(node.url, 'camera'), 'camera.frame'));
    work.push(provokeErrors(node.url));
  });
  after(async () => {
    isOver = true;
    await closeAgents();
    await Promise.all(work).finally(() => endAll(runs));
  });

  it('has every metric and label that an alert or a panel names', async () => {
    for (const query of [...RULES.map(({ expr }) => expr), ...PANEL_QUERIES.map(({ query }) => query)]) {
      const selectors = selectorsOf(query);
      assert.notDeepEqual(selectors, [], query);
      if (needsLoss(query)) continue;
      for (const selector of selectors) assertLabels(await seriesOf(selector), groupingOf(query), query);
    }
  });

  it('has every series that the cases of the alerts make up', async () => {
    for (const { fires, quiet } of Object.values(CASES)) {
      for (const series of Object.keys({ ...fires, ...quiet }))
        if (!needsLoss(series)) await seriesOf(series.replace(',instance="b"', ''));
    }
  });

  it('has data for every panel, with the labels of its legend', async () => {
    assert.ok(PANEL_QUERIES.length > 0);
    for (const { title, query, legend } of PANEL_QUERIES)
      assertLabels(await seriesOf(query), found(/\{\{(\w+)\}\}/g, legend), title);
  });

  it('has values for the variables of the dashboard', async () => {
    for (const { query } of DASHBOARD.templating.list.filter(({ type }) => type === 'query')) {
      const [, selector, label] = /^label_values\((.+), (\w+)\)$/.exec(query) ?? assert.fail(query);
      assertLabels(await seriesOf(expand(selector)), [label], query);
    }
  });

  it('runs every rule without an error, and names the agents to blame', async () => {
    for (const { expr } of RULES) await prometheus.series(expr);
    await seriesOf('ALERTS{alertname="FlowbusAgentShedding", agent="frozen"}');
    await seriesOf('ALERTS{alertname="FlowbusPublishersHeld", by="logger"}');
  });
});
