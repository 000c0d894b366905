/** Measures the live latency of two agents while a third one floods their broker, without and with limits. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Option } from 'commander';
import { lengthOf, meterOn, SECONDS, steadySetup, TIMEOUT } from '../bystanders.js';
import { now, sleep } from '../clock.js';
import { integer } from '../flags.js';
import type { FlooderOperations, FloodName } from '../roles/flooder.js';
import { Cases, type CommonOptions, type FigureShape, type Run, type Scenario } from '../scenario.js';
import { onStage, type Stage, withData } from '../stage.js';

/** Messages come last, because those that wait for the rate outlast their flood. */
const FLOODS: readonly FloodName[] = ['connections', 'hellos', 'subscriptions', 'messages'];
const LIMITS = { messages: '1000/s', bytes: '1MiB/s', connections: 4, subscriptions: 100 };
const CONNECT_RATE = 100;
/** The pause after a flood (ms). The bench shares the flooder's address, and needs a connection for the metrics. */
const PAUSE = 100;

const FIGURES: readonly FigureShape[] = [
  { name: 'p50', unit: 'us' },
  { name: 'p99', unit: 'us' },
  { name: 'max', unit: 'us' },
  { name: 'longTurns', unit: 'count' },
  { name: 'attempts', unit: 'per second' },
];

interface FloodOptions extends CommonOptions {
  rate: number;
  only?: FloodName;
}

async function play(
  stage: Stage,
  options: FloodOptions,
  keep: (name: string, run: Run) => void,
): Promise<void> {
  const flooder = await stage.role<FlooderOperations>('flooder');
  const length = lengthOf(options);
  let attempts = 0;
  const measure = await meterOn(
    stage,
    options,
    (name, run) => keep(name, { ...run, values: { ...run.values, attempts: (1000 * attempts) / length } }),
    'flowbus-token',
  );
  await measure('no flood');
  for (const name of options.only === undefined ? FLOODS : [options.only])
    await measure(name, async () => {
      attempts = await flooder.ask('flood', { name, url: stage.url, end: now() + length }, length + TIMEOUT);
      await sleep(PAUSE);
    });
}

export const flood: Scenario = {
  name: 'flood',
  summary: 'live latency while one agent floods the broker, without and with limits',
  byDefault: false,
  flags: [
    new Option('--rate <n>', 'live messages per second').argParser(integer(1, 1_000_000)).default(10_000),
    new Option('--only <flood>', 'one of the floods').choices(FLOODS),
  ],
  async run(options: FloodOptions, log) {
    const cases = new Cases('flood', options, log);
    const keepAs = (suffix: string) => (flood: string, run: Run) => cases.keep(flood + suffix, run);
    const setup = steadySetup(options);
    for (let index = 0; index < options.runs; index++) {
      await onStage({ ...setup, secured: {} }, (stage) => play(stage, options, keepAs('')));
      await withData((folder) => {
        const rightsFile = join(folder, 'rights.json');
        writeFileSync(rightsFile, JSON.stringify({ limits: { agents: { flooder: LIMITS } } }));
        const secured = { rightsFile, connectRate: CONNECT_RATE };
        return onStage({ ...setup, secured }, (stage) => play(stage, options, keepAs(', limited')));
      });
    }
    const conditions = {
      'live messages per s': options.rate,
      'measured s': options.seconds ?? SECONDS,
      shards: options.shards ?? 'one per core',
    };
    return cases.results(conditions, FIGURES);
  },
};
