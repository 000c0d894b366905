/** Measures the fraction of requests that are answered within a second while shards are killed. */
import { Option } from 'commander';
import { now, sleep } from '../clock.js';
import { integer, runsFlag, seconds } from '../flags.js';
import type { PairsOperations } from '../roles/pairs.js';
import {
  accountOf,
  type CommonOptions,
  type FigureShape,
  type Run,
  repeat,
  type Scenario,
  shardConditions,
} from '../scenario.js';
import { onStage, type Stage, setupOf } from '../stage.js';

const SHARDS = 4;
/** Askers, and as many answerers. With this many, each shard almost always has some. */
const PAIRS = 16;
const PAYLOAD = 64;
const SECONDS = 60;
const WARMUP = 2;

/** An answer is in time if it comes this soon after its request was due (ms). */
const LIMIT = 1000;

/** How long the last requests may take after the run (ms). */
const TIMEOUT = 60_000;

interface KillsOptions extends CommonOptions {
  rate: number;
  every: number;
}

/** Kills a shard at the start of each period, so that the run covers each recovery. Returns the count. */
async function killShards(stage: Stage, from: number, until: number, every: number): Promise<number> {
  let kills = 0;
  for (let period = 0; period * every < Math.round(until - from); period++) {
    await sleep(from + period * every - now());
    if (await stage.killShard()) kills++;
  }
  return kills;
}

async function run(stage: Stage, options: KillsOptions, index: number): Promise<Run> {
  const role = await stage.role<PairsOperations>('pairs');
  await role.ask('connect', { bus: stage.bus, url: stage.url, prefix: `pairs-${index}`, count: PAIRS });
  await role.ask('answer', null);
  const start = now();
  const from = start + (options.warmup ?? WARMUP) * 1000;
  const until = from + (options.seconds ?? SECONDS) * 1000;
  const schedule = { payload: PAYLOAD, rate: options.rate, start, from, until, limit: LIMIT };
  const [{ asked, inTime, answers, failures }, kills] = await Promise.all([
    role.ask('ask', schedule, until - start + TIMEOUT),
    killShards(stage, from, until, options.every * 1000),
  ]);
  const percent = (count: number): number | null => (asked === 0 ? null : (100 * count) / asked);
  return {
    values: {
      answeredInTime: percent(inTime),
      answeredLate: percent(answers.count - inTime),
      unanswered: percent(asked - answers.count),
      asked,
      kills,
      p50: answers.p50,
      p99: answers.p99,
    },
    // A request is delivered at most once, so one that dies with its shard does not fail the run.
    account: accountOf(0, []),
    notes: Object.entries(failures).map(
      ([code, count]) => `run ${index + 1}: ${count} requests failed with ${code}`,
    ),
  };
}

const FIGURES: readonly FigureShape[] = [
  { name: 'answeredInTime', unit: 'percent' },
  { name: 'answeredLate', unit: 'percent' },
  { name: 'unanswered', unit: 'percent' },
  { name: 'asked', unit: 'count' },
  { name: 'kills', unit: 'count' },
  { name: 'p50', unit: 'us' },
  { name: 'p99', unit: 'us' },
];

export const kills: Scenario = {
  name: 'kills',
  summary: `the fraction of requests answered within 1 s while random shards are killed, of ${SHARDS} by default`,
  byDefault: false,
  flags: [
    // One run already holds many kills.
    runsFlag().default(1),
    new Option('--rate <n>', 'total requests per second').argParser(integer(PAIRS, 100_000)).default(1000),
    new Option('--every <s>', 'time from one kill to the next').argParser(seconds(0.1)).default(3),
  ],
  async run(given: KillsOptions, log) {
    const shards = given.shards ?? SHARDS;
    const options = { ...given, shards, minShards: given.minShards ?? shards };
    const what = {
      scenario: 'kills',
      case: '',
      conditions: {
        'requests per s': options.rate,
        askers: PAIRS,
        answerers: PAIRS,
        'a kill every s': options.every,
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
