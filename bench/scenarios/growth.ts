/** Measures how soon a sudden load uses all shards, and how long an agent pauses while it is handed over. */
import { availableParallelism } from 'node:os';
import { Option } from 'commander';
import { Placement } from '../../shards/routing/placement.js';
import { now, sleep } from '../clock.js';
import { integer } from '../flags.js';
import type { PairsOperations } from '../roles/pairs.js';
import {
  accountOf,
  type CommonOptions,
  type FigureShape,
  type Result,
  type Run,
  repeat,
  type Scenario,
} from '../scenario.js';
import { arrivals, onStage, type Stage, setupOf } from '../stage.js';

const PAIRS = 16;
const PAYLOAD = 64;
const TOPIC = 'bench.probe';
const PROBES_PER_SECOND = 1000;
const SECONDS = 3;
/** The probes run alone first, so that their code is compiled (s). */
const WARMUP = 1;
/** Milliseconds between two looks at the agents' shards, and for which a publisher may overrun its schedule. */
const POLL_INTERVAL = 25;
const TIMEOUT = 60_000;

const FIGURES: readonly FigureShape[] = [
  { name: 'spreadAfter', unit: 'us' },
  { name: 'p50', unit: 'us' },
  { name: 'p99', unit: 'us' },
  { name: 'max', unit: 'us' },
];

interface GrowthOptions extends CommonOptions {
  rate: number;
  shards: number;
}

/** A name that moves to the last shard. */
function lastShardName(prefix: string, shards: number): string {
  const placement = Placement.over(shards);
  for (let number = 0; ; number++)
    if (placement.place(`${prefix}-${number}`) === shards - 1) return `${prefix}-${number}`;
}

/** The time from `start` until the agent is on the last shard (µs), or null if it is not there by `until`. */
async function arrival(
  stage: Stage,
  name: string,
  last: number,
  start: number,
  until: number,
): Promise<number | null> {
  for (await sleep(start - now()); now() < until; await sleep(POLL_INTERVAL))
    if ((await stage.shardOf(name)) === last) return (now() - start) * 1000;
  return null;
}

async function run(stage: Stage, options: GrowthOptions, index: number): Promise<Run> {
  const { url } = stage;
  const { shards, rate } = options;
  const warmup = options.warmup ?? WARMUP;
  const seconds = options.seconds ?? SECONDS;
  const { role: publisher } = await stage.publisher(lastShardName('publisher', shards));
  const { role: subscriber, name } = await stage.subscriber(lastShardName('subscriber', shards));
  await subscriber.ask('subscribe', { pattern: TOPIC, timed: true });
  const load = await stage.role<PairsOperations>('pairs');
  // The load speaks JSON. With the SDK, one process of clients cannot keep a shard half busy.
  await load.ask('connect', { bus: 'flowbus-json', url, prefix: `pairs-${index}`, count: PAIRS });
  await load.ask('subscribe', null);
  // The first request loads code.
  await stage.shardOf(name);

  const begun = now();
  const start = begun + warmup * 1000;
  const until = start + seconds * 1000;
  const messages = Math.round((warmup + seconds) * PROBES_PER_SECOND);
  const pace = { topic: TOPIC, payload: PAYLOAD, rate: PROBES_PER_SECOND, start: begun, messages, warmup: 0 };
  await subscriber.ask('recordFrom', start);
  const [spreadAfter, sent] = await Promise.all([
    arrival(stage, name, shards - 1, start, until),
    sleep(start - now()).then(() => load.ask('publish', { payload: PAYLOAD, rate, start, until }, TIMEOUT)),
    publisher.ask('pace', pace, TIMEOUT),
  ]);
  const received = await arrivals(messages + sent, async () => [
    (await subscriber.ask('mark', null)).count + (await load.ask('mark', null)).count,
  ]);
  const { p50, p99, max } = await subscriber.ask('latencies', null);
  const notes = [...(await subscriber.ask('notes', null)), ...(await load.ask('notes', null))];
  return { values: { spreadAfter, p50, p99, max }, account: accountOf(messages + sent, received), notes };
}

export const growth: Scenario = {
  name: 'growth',
  summary: 'how soon a sudden load uses all shards, and the latency of two agents that move meanwhile',
  byDefault: false,
  flags: [
    new Option('--rate <n>', 'total messages per second of the load')
      .argParser(integer(PAIRS, 10_000_000))
      .default(25_000),
  ],
  async run(given: Omit<GrowthOptions, 'shards'> & CommonOptions, log) {
    const shards = given.shards ?? availableParallelism();
    const conditions = {
      pairs: PAIRS,
      'messages per s': given.rate,
      'measured s': given.seconds ?? SECONDS,
      shards,
    };
    const results: Result[] = [];
    // With all shards from the start, the latency is that of the load alone.
    for (const [name, minShards] of [
      ['by need', 1],
      ['all from the start', shards],
    ] as const) {
      const options = { ...given, shards, minShards };
      results.push(
        await repeat(
          { scenario: 'growth', case: name, conditions, figures: FIGURES },
          given.runs,
          log,
          (index) => onStage(setupOf('flowbus', options), (stage) => run(stage, options, index)),
        ),
      );
    }
    return results;
  },
};
