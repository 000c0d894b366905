/** One publisher sends at a fixed rate. Latency runs from a message's due time to its handler. */
import { Option } from 'commander';
import { now } from '../clock.js';
import { idleAgentsFlag, integer, integers, payloadFlag } from '../flags.js';
import {
  accountOf,
  type CommonOptions,
  type FigureShape,
  type Run,
  repeat,
  type Scenario,
  shardConditions,
} from '../scenario.js';
import { arrivals, costs, onStage, type Stage, setupOf } from '../stage.js';
import { amongIdleAgents } from '../swarms.js';

const TOPIC = 'bench.latency';
const LOAD_TOPIC = 'bench.load';
const SECONDS = 3;
const WARMUP = 1;

/** The schedule starts this far in the future (ms), so that the publisher gets it in time. */
export const LEAD_TIME = 50;

/** How long the publisher may overrun its schedule (ms). */
export const TIMEOUT = 60_000;

export interface LatencyOptions extends CommonOptions {
  rate: readonly number[];
  idleAgents: number;
  payload: number;
  load: number;
}

export interface Pace {
  rate: number;
  payload: number;
  /** Messages per second between a second pair of agents. */
  load: number;
}

export function lengthsOf(options: CommonOptions): { warmup: number; length: number } {
  const warmup = (options.warmup ?? WARMUP) * 1000;
  return { warmup, length: warmup + (options.seconds ?? SECONDS) * 1000 };
}

/** One run at one rate. `index` goes into the agents' names, so it changes their shards. */
export async function runPace(
  stage: Stage,
  { rate, payload, load }: Pace,
  options: CommonOptions,
  index: number,
): Promise<Run> {
  const { warmup, length } = lengthsOf(options);
  const pair = async (name: string, topic: string, timed: boolean) => {
    const [subscriber, publisher] = await Promise.all([
      stage.subscriber(`${name}subscriber-${index}`),
      stage.publisher(`${name}publisher-${index}`),
    ]);
    await subscriber.role.ask('subscribe', { pattern: topic, timed });
    return { subscriber, publisher };
  };
  const { subscriber, publisher } = await pair('', TOPIC, true);
  const others = load === 0 ? null : await pair('other-', LOAD_TOPIC, false);
  const start = now() + LEAD_TIME;
  await subscriber.role.ask('recordFrom', start + warmup);
  const pace = (topic: string, perSecond: number) => ({
    topic,
    payload,
    rate: perSecond,
    start,
    messages: Math.round((length * perSecond) / 1000),
    warmup: Math.round((warmup * perSecond) / 1000),
  });
  const [lateness, [before, after]] = await Promise.all([
    publisher.role.ask('pace', pace(TOPIC, rate), length + TIMEOUT),
    stage.usages(start + warmup, start + length),
    others?.publisher.role.ask('pace', pace(LOAD_TOPIC, load), length + TIMEOUT),
  ]);
  const { published, notes } = await publisher.role.ask('finish', null);
  const received = await arrivals(published, async () => [(await subscriber.role.ask('mark', null)).count]);
  const { p50, p95, p99, p999, max, jitter } = await subscriber.role.ask('latencies', null);
  return {
    values: {
      p50,
      p95,
      p99,
      p999,
      max,
      jitter,
      latenessP50: lateness.p50,
      latenessP99: lateness.p99,
      ...costs(before, after, rate + load),
      batch: await stage.batch(),
      acrossShards: await stage.acrossShards([publisher], [subscriber]),
    },
    account: accountOf(published, received),
    notes: [...notes, ...(await subscriber.role.ask('notes', null))],
  };
}

const FIGURES: readonly FigureShape[] = [
  ...['p50', 'p95', 'p99', 'p999', 'max', 'jitter', 'latenessP50', 'latenessP99'].map(
    (name): FigureShape => ({ name, unit: 'us' }),
  ),
  { name: 'cpuPerDelivery', unit: 'ns' },
  { name: 'batch', unit: 'count' },
  { name: 'acrossShards', unit: 'count' },
];

export const latency: Scenario = {
  name: 'latency',
  summary: 'publish to handler at fixed rates, in open loop, from the intended send time',
  byDefault: true,
  flags: [
    new Option('--rate <list>', 'messages per second, a case for each')
      .argParser(integers(1, 10_000_000))
      .default([20_000, 100_000], '20000,100000'),
    payloadFlag(),
    idleAgentsFlag(),
    new Option('--load <n>', 'messages per second between two other agents meanwhile')
      .argParser(integer(0, 10_000_000))
      .default(0),
  ],
  async run(options: LatencyOptions, log) {
    const { payload, load, idleAgents } = options;
    const results = [];
    for (const rate of options.rate) {
      const pace = { rate, payload, load };
      const what = {
        scenario: 'latency',
        case: `${rate}/s`,
        conditions: {
          'payload bytes': payload,
          ...(load === 0 ? {} : { 'other messages per s': load }),
          ...(idleAgents > 0 && { 'idle agents': idleAgents }),
          'warm-up s': options.warmup ?? WARMUP,
          'measured s': options.seconds ?? SECONDS,
          ...shardConditions(options),
        },
        figures: FIGURES,
      };
      results.push(
        await repeat(what, options.runs, log, (index) =>
          onStage(setupOf('flowbus', options), (stage) =>
            amongIdleAgents(stage, idleAgents, () => runPace(stage, pace, options, index)),
          ),
        ),
      );
    }
    return results;
  },
};
