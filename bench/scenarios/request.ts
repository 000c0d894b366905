/** Measures the latency and the rate of requests between two agents. */
import { Option } from 'commander';
import { installedBuses, runBeside, withBase } from '../beside.js';
import { now } from '../clock.js';
import { pairedCase, requests } from '../exchanges.js';
import { baseFlag, integers, payloadFlag } from '../flags.js';
import type { Calls } from '../roles/publisher.js';
import {
  type CommonOptions,
  type FigureShape,
  type Run,
  repeat,
  type Scenario,
  shardConditions,
} from '../scenario.js';
import { onStage, type Stage, setupOf } from '../stage.js';

const SECONDS = 3;
const WARMUP = 1;

/** How long the last answers may take after the run (ms). */
const TIMEOUT = 60_000;

export interface RequestOptions extends CommonOptions {
  outstanding: readonly number[];
  payload: number;
  base?: string;
}

/**
 * One run with `outstanding` requests in flight. `index` goes into the agents' names, so it changes their
 * shards.
 */
export async function runRequests(
  stage: Stage,
  what: Calls,
  options: CommonOptions,
  index: number,
): Promise<Run> {
  const callee = `callee-${index}`;
  const [answerer, caller] = await Promise.all([
    stage.subscriber(callee),
    stage.publisher(`caller-${index}`),
  ]);
  await answerer.role.ask(what.json === true ? 'answerObjects' : 'answer', null);
  const seconds = options.seconds ?? SECONDS;
  const from = now() + (options.warmup ?? WARMUP) * 1000;
  const until = from + seconds * 1000;
  const [{ calls, percentiles }, fraction] = await Promise.all([
    caller.role.ask('call', { name: callee, from, until, ...what }, until - now() + TIMEOUT),
    stage.cpuFraction(from, until),
  ]);
  const { notes } = await caller.role.ask('finish', null);
  const { p50, p95, p99, p999, max } = percentiles;
  return {
    values: {
      requests: calls / seconds,
      p50,
      p95,
      p99,
      p999,
      max,
      cpuPerRequest: fraction === null || calls === 0 ? null : (fraction * 1e6 * seconds) / calls,
      acrossShards: await stage.acrossShards([caller], [answerer]),
    },
    // A request that is not answered rejects, and fails the run.
    account: { expected: calls, received: calls, lost: 0, repeated: 0 },
    notes: [...notes, ...(await answerer.role.ask('notes', null))],
  };
}

const FIGURES: readonly FigureShape[] = [
  { name: 'requests', unit: 'per second' },
  ...['p50', 'p95', 'p99', 'p999', 'max', 'cpuPerRequest'].map((name): FigureShape => ({ name, unit: 'us' })),
  { name: 'acrossShards', unit: 'count' },
];

export const request: Scenario = {
  name: 'request',
  summary: 'request and reply between two agents',
  byDefault: true,
  flags: [
    new Option('--outstanding <list>', 'requests in flight, a case for each')
      .argParser(integers(1, 10_000))
      .default([1, 64], '1,64'),
    payloadFlag(),
    baseFlag(),
  ],
  async run(options: RequestOptions, log) {
    const { payload, base } = options;
    const results = [];
    for (const outstanding of options.outstanding) {
      const name = `${outstanding} outstanding`;
      if (base !== undefined) {
        const entrants = withBase(await installedBuses(['flowbus'], options, log), base);
        const task = pairedCase(name, requests({ outstanding, payload }), options);
        results.push(...(await runBeside('request', task, entrants, options.runs, log)));
        continue;
      }
      const what = {
        scenario: 'request',
        case: name,
        conditions: {
          'payload bytes': payload,
          'warm-up s': options.warmup ?? WARMUP,
          'measured s': options.seconds ?? SECONDS,
          ...shardConditions(options),
        },
        figures: FIGURES,
      };
      results.push(
        await repeat(what, options.runs, log, (index) =>
          onStage(setupOf('flowbus', options), (stage) =>
            runRequests(stage, { outstanding, payload }, options, index),
          ),
        ),
      );
    }
    return results;
  },
};
