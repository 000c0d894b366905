/** Measures the live latency of two agents among 10,000, while nobody looks and while a dashboard is open. */
import { Option } from 'commander';
import { lengthOf, meterOn, SECONDS, steadySetup, TIMEOUT } from '../bystanders.js';
import { now, sleep } from '../clock.js';
import { integer } from '../flags.js';
import type { SwarmOperations } from '../roles/swarm.js';
import { Cases, type CommonOptions, type FigureShape, type Run, type Scenario } from '../scenario.js';
import { onStage, type Stage } from '../stage.js';

/** The Agents view of the dashboard asks for these every INTERVAL (ms). */
const PATHS = ['/v1/activity?limit=100', '/v1/stats?window=10s'];
const INTERVAL = 2000;
/** Connection attempts in flight. */
const IN_FLIGHT = 64;

const FIGURES: readonly FigureShape[] = [
  { name: 'p50', unit: 'us' },
  { name: 'p99', unit: 'us' },
  { name: 'max', unit: 'us' },
  { name: 'longTurns', unit: 'count' },
];

interface WatchedOptions extends CommonOptions {
  agents: number;
  rate: number;
}

async function look(stage: Stage): Promise<void> {
  const ask = async (path: string): Promise<void> => {
    const response = await fetch(stage.url.replace(/^ws/, 'http') + path);
    const text = await response.text();
    if (!response.ok) throw new Error(text);
  };
  await Promise.all(PATHS.map(ask));
}

async function play(
  stage: Stage,
  options: WatchedOptions,
  keep: (name: string, run: Run) => void,
): Promise<void> {
  const swarm = await stage.role<SwarmOperations>('swarm');
  const { hostname: host, port } = new URL(stage.url);
  const crowd = { prefix: 'idle', count: options.agents, inFlight: IN_FLIGHT, topic: 'bench.idle' };
  await swarm.ask('connect', { host, port: Number(port), ...crowd }, TIMEOUT);
  // The first look loads code, so it belongs to the warm-up.
  await look(stage);
  const measure = await meterOn(stage, options, keep);
  await measure('nobody looks');
  await measure('dashboard open', async () => {
    for (const end = now() + lengthOf(options); now() < end; )
      await Promise.all([look(stage), sleep(INTERVAL)]);
  });
}

export const watched: Scenario = {
  name: 'watched',
  summary: 'live latency beside 10,000 idle agents, without and with an open dashboard',
  byDefault: false,
  flags: [
    new Option('--agents <n>', 'idle agents').argParser(integer(1, 25_000)).default(10_000),
    new Option('--rate <n>', 'live messages per second').argParser(integer(1, 1_000_000)).default(10_000),
  ],
  async run(options: WatchedOptions, log) {
    const cases = new Cases('watched', options, log);
    const setup = steadySetup(options);
    for (let index = 0; index < options.runs; index++)
      await onStage(setup, (stage) => play(stage, options, cases.keep));
    const conditions = {
      agents: options.agents,
      'live messages per s': options.rate,
      'measured s': options.seconds ?? SECONDS,
      shards: options.shards ?? 'one per core',
    };
    return cases.results(conditions, FIGURES);
  },
};
