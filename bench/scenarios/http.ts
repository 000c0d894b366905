/** Publishes over HTTP, with one request per message, to one subscriber. */
import { Option } from 'commander';
import { now } from '../clock.js';
import { integer, payloadFlag } from '../flags.js';
import type { HttpPublisherOperations } from '../roles/http-publisher.js';
import {
  type Account,
  accountOf,
  type CommonOptions,
  type FigureShape,
  type Run,
  repeat,
  type Scenario,
  shardConditions,
} from '../scenario.js';
import { arrivals, onStage, type Stage, setupOf } from '../stage.js';

const TOPIC = 'bench.http';
const SECONDS = 3;
const WARMUP = 2;

/** How long the last answers may take after the run (ms). */
const TIMEOUT = 60_000;

interface HttpOptions extends CommonOptions {
  connections: number;
  pipelining: number;
  payload: number;
}

/**
 * Every accepted message must arrive. A request left unanswered at the end may or may not have been
 * published. So extra messages count as repeats only beyond the number sent.
 */
function account({ taken, sent }: { taken: number; sent: number }, received: number): Account {
  return accountOf(Math.max(taken, Math.min(received, sent)), [received]);
}

async function run(stage: Stage, options: HttpOptions, index: number): Promise<Run> {
  const { connections, pipelining, payload } = options;
  const { role: subscriber } = await stage.subscriber(`subscriber-${index}`);
  await subscriber.ask('subscribe', { pattern: TOPIC, timed: false });
  const cannon = await stage.role<HttpPublisherOperations>('http-publisher');
  const seconds = options.seconds ?? SECONDS;
  const from = now() + (options.warmup ?? WARMUP) * 1000;
  const until = from + seconds * 1000;
  const url = `${stage.url.replace(/^ws/, 'http')}/v1/publish/${TOPIC}`;
  const [posted, fraction] = await Promise.all([
    cannon.ask('post', { url, payload, connections, pipelining, from, until }, until - now() + TIMEOUT),
    stage.cpuFraction(from, until),
  ]);
  const [received] = await arrivals(posted.taken, async () => [(await subscriber.ask('mark', null)).count]);
  const { count, p50, p95, p99, p999, max } = posted.percentiles;
  return {
    values: {
      requests: count / seconds,
      p50,
      p95,
      p99,
      p999,
      max,
      cpuPerRequest: fraction === null || count === 0 ? null : (fraction * 1e6 * seconds) / count,
    },
    account: account(posted, received),
    notes: [...posted.notes, ...(await subscriber.ask('notes', null))],
  };
}

const FIGURES: readonly FigureShape[] = [
  { name: 'requests', unit: 'per second' },
  ...['p50', 'p95', 'p99', 'p999', 'max', 'cpuPerRequest'].map((name): FigureShape => ({ name, unit: 'us' })),
];

export const http: Scenario = {
  name: 'http',
  summary: 'POST /v1/publish/<topic> with autocannon, to a subscriber that counts',
  byDefault: false,
  flags: [
    new Option('--connections <n>', 'connections that post at the same time')
      .argParser(integer(1, 10_000))
      .default(10),
    new Option('--pipelining <n>', 'requests in flight on each connection')
      .argParser(integer(1, 1000))
      .default(1),
    payloadFlag(),
  ],
  async run(options: HttpOptions, log) {
    const what = {
      scenario: 'http',
      case: `${options.connections} connections`,
      conditions: {
        'payload bytes': options.payload,
        pipelining: options.pipelining,
        'warm-up s': options.warmup ?? WARMUP,
        'measured s': options.seconds ?? SECONDS,
        ...shardConditions(options),
      },
      figures: FIGURES,
    };
    const result = await repeat(what, options.runs, log, (index) =>
      onStage(setupOf('flowbus', options), (stage) => run(stage, options, index)),
    );
    return [result];
  },
};
