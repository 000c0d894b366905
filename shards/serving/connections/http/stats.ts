/** The routes `/v1/stats` and `/v1/stats/history`. They merge the readings of all nodes into figures. */
import { parseDuration } from '../../../../lib/config/units.js';
import { FlowbusError } from '../../../../lib/errors.js';
import {
  DEFAULT_WINDOW,
  HISTORY_MINUTES,
  MAX_WINDOW,
  MIN_WINDOW,
  MINUTE,
  type MinuteFigures,
  type Stats,
  type StatsHistory,
} from '../../../../lib/telemetry/figures.js';
import { figuresOf, MINUTES_PER_PAGE, type Reading, storedOf } from '../../../base/telemetry/reading.js';
import type { Answer, Query } from '../../../live/control/query.js';
import { expectAnswer, mergeAnswers } from '../../admin/answers.js';
import type { ConnectionContext } from '../context.js';
import { answer, type HttpCall } from './answer.js';
import type { HttpApi } from './api.js';
import { checkNames } from './query.js';

const DAY = HISTORY_MINUTES * MINUTE;

export async function stats({ query }: HttpCall, { context }: HttpApi): Promise<Stats> {
  checkNames(query, ['window']);
  const window = windowOf(query) ?? DEFAULT_WINDOW;
  if (!(window >= MIN_WINDOW && window <= MAX_WINDOW))
    throw badWindow('from 1s to 1h, such as 5s or 1m. /v1/stats/history covers 24h');
  const { nodes, missing } = expectAnswer(await ask(context, null, { op: 'stats', window }), 'stats');
  const readings = nodes.map(({ reading }) => reading);
  return {
    window,
    cluster: { ...figuresOf(readings), stored: storedOf(readings) },
    nodes: nodes.map(({ node, reading, shards }) => ({
      node,
      covered: Math.round(reading.ms),
      ...figuresOf([reading]),
      stored: storedOf([reading]),
      shards,
    })),
    missing,
  };
}

/** Fetches the minutes page by page, which also keeps each cycle short. */
export async function history(call: HttpCall, { context }: HttpApi): Promise<undefined> {
  const { query } = call;
  checkNames(query, ['window', 'node']);
  const window = windowOf(query) ?? DAY;
  if (!(window >= MINUTE && window <= DAY)) throw badWindow('from 1m to 24h, such as 90m or 6h');
  const length = Math.ceil(window / MINUTE);
  const start = Math.floor(Date.now() / MINUTE) - length + 1;
  const series = emptySeries();
  const missing: string[] = [];
  let nodes = query.get('node') ? [query.get('node')!] : null;
  for (let done = 0; done < length; done += MINUTES_PER_PAGE) {
    const count = Math.min(MINUTES_PER_PAGE, length - done);
    const page = expectAnswer(
      await ask(context, nodes, { op: 'history', first: start + done, count }),
      'history',
    );
    // A silent node is not asked again, or each page would wait for it.
    nodes = page.nodes.map(({ node }) => node);
    missing.push(...page.missing);
    for (let i = 0; i < count; i++) {
      const readings = page.nodes.flatMap(({ minutes }) => minutes[i] ?? []);
      const figures = readings.length === 0 ? null : minuteOf(readings);
      for (const name of COLUMNS) series[name].push(figures?.[name] ?? null);
    }
  }
  const at = Array.from({ length }, (_, i) => (start + i) * MINUTE);
  // The usual way to write JSON is several times slower, which matters for 30,000 numbers.
  const body = JSON.stringify({ at, series, nodes: nodes ?? [], missing } satisfies StatsHistory);
  answer(call, 200, 'application/json', `${body}\n`);
}

/** Asks the named nodes, or all nodes for null. */
async function ask(
  { queries, node: own }: ConnectionContext,
  nodes: string[] | null,
  query: Query,
): Promise<Answer> {
  if (nodes === null && queries.node !== '') return queries.all(query);
  const names = nodes ?? [own];
  const answers = await Promise.all(
    names.map((node) => queries.one(node === own ? queries.node : node, query)),
  );
  return mergeAnswers(
    query,
    answers.map((one, i) => [names[i], one]),
  );
}

function minuteOf(readings: readonly Reading[]): MinuteFigures {
  const { latency, liveLatency, throughput, reliability, resource } = figuresOf(readings);
  const unresponsive = Math.round(readings.reduce((sum, reading) => sum + reading.unresponsive, 0));
  const live = { liveP50: liveLatency.p50, liveP95: liveLatency.p95, liveP99: liveLatency.p99 };
  return {
    ...latency,
    ...live,
    ...throughput,
    ...reliability,
    ...resource,
    nodes: readings.length,
    unresponsive,
  };
}

const COLUMNS = Object.keys(minuteOf([])) as (keyof MinuteFigures)[];
type Series = Record<keyof MinuteFigures, (number | null)[]>;

function emptySeries(): Series {
  return Object.fromEntries(COLUMNS.map((name): [string, unknown] => [name, []])) as Series;
}

/** Returns milliseconds, NaN for a text that is no duration, and null without one. `m` is short for `min`. */
function windowOf(query: URLSearchParams): number | null {
  const text = query.get('window');
  return text ? (parseDuration(text.replace(/m$/, 'min')) ?? Number.NaN) : null;
}

function badWindow(range: string): FlowbusError {
  return new FlowbusError('BAD_OPTION', `The parameter "window" must be a duration ${range}.`);
}
