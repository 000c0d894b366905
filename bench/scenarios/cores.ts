/** Measures what more shards cost: CPU time per message beside nats-server, and the idle broker's memory. */
import { Option } from 'commander';
import { type BesideOptions, type Entrant, installedBuses, runBeside, type Task } from '../beside.js';
import { now, sleep } from '../clock.js';
import { integers, MAX_SHARDS, natsServersFlag } from '../flags.js';
import type { PairsOperations } from '../roles/pairs.js';
import { accountOf, type Result, type Run, type Scenario } from '../scenario.js';
import { arrivals, costs, onStage, type Stage } from '../stage.js';
import { rates } from './throughput.js';

const PAIRS = 16;
/** The pairs share few processes, because the clients and the broker share the cores. */
const PROCESSES = 2;
const PAYLOAD = 64;
const SECONDS = 4;
/** The JIT compilers must settle, and the broker must start the shards that it needs (s). */
const WARMUP = 4;

/** How long the publishers may overrun their schedule (ms). */
const TIMEOUT = 60_000;

/** A run gets a note if its delivered rate is off by more than this fraction. */
const RATE_TOLERANCE = 0.05;

interface CoresOptions extends Omit<BesideOptions, 'shards'> {
  shards: readonly number[];
  rate: readonly number[];
}

async function run(
  stage: Stage,
  rate: number,
  { warmup, seconds }: { warmup: number; seconds: number },
  index: number,
): Promise<Run> {
  const idle = await stage.settledMemory();
  const { bus, url } = stage;
  const roles = await Promise.all(
    Array.from({ length: PROCESSES }, async (_, number) => {
      const role = await stage.role<PairsOperations>('pairs');
      await role.ask('connect', { bus, url, prefix: `pairs-${index}-${number}`, count: PAIRS / PROCESSES });
      await role.ask('subscribe', null);
      return role;
    }),
  );
  const marks = () => Promise.all(roles.map((role) => role.ask('mark', null)));
  const measureAt = async (time: number) => {
    await sleep(time - now());
    return { usage: stage.usage(), marks: await marks() };
  };
  const start = now();
  const until = start + (warmup + seconds) * 1000;
  const schedule = { payload: PAYLOAD, rate: rate / PROCESSES, start, until };
  const [before, after, ...sent] = await Promise.all([
    measureAt(start + warmup * 1000),
    measureAt(until),
    ...roles.map((role) => role.ask('publish', schedule, until - start + TIMEOUT)),
  ]);
  const shards = await stage.shards();
  const published = sent.reduce((sum, one) => sum + one, 0);
  const received = await arrivals(published, async () => [
    (await marks()).reduce((sum, { count }) => sum + count, 0),
  ]);
  const delivered = rates(before.marks, after.marks);
  const notes = (await Promise.all(roles.map((role) => role.ask('notes', null)))).flat();
  if (Math.abs(delivered - rate) > rate * RATE_TOLERANCE)
    notes.push('a run did not keep its rate, so its CPU time cannot be compared');
  return {
    values: {
      ...costs(before.usage, after.usage, delivered),
      delivered,
      memoryBefore: idle?.bytes ?? null,
      ...shards,
    },
    account: accountOf(published, received),
    notes,
  };
}

function taskOf(rate: number, options: CoresOptions): Task {
  const lengths = { warmup: options.warmup ?? WARMUP, seconds: options.seconds ?? SECONDS };
  return {
    name: `${rate}/s`,
    conditions: {
      pairs: PAIRS,
      'payload bytes': PAYLOAD,
      'warm-up s': lengths.warmup,
      'measured s': lengths.seconds,
    },
    figures: [
      { name: 'cpuPerDelivery', unit: 'ns' },
      { name: 'delivered', unit: 'per second' },
      { name: 'memoryBefore', unit: 'bytes' },
      { name: 'shards', unit: 'count' },
    ],
    compared: [{ name: 'cpuPerDelivery', better: 'less', multiple: 'cpuMultiple' }],
    without: [],
    run: (setup, index) => onStage(setup, (stage) => run(stage, rate, lengths, index)),
  };
}

export const cores: Scenario = {
  name: 'cores',
  summary: 'broker CPU per message and idle memory with few shards and with many, beside nats-server',
  byDefault: false,
  flags: [
    new Option('--shards <list>', 'the most shards of the broker, a case for each')
      .argParser(integers(1, MAX_SHARDS))
      .default([1, 16], '1,16'),
    new Option('--rate <list>', 'total messages per second, a case for each')
      .argParser(integers(PAIRS, 10_000_000))
      .default([40_000, 300_000], '40000,300000'),
    natsServersFlag(),
  ],
  async run(common, log) {
    // This scenario's own `--shards` is a list.
    const options = common as unknown as CoresOptions;
    const [own, ...others] = await installedBuses(['flowbus', 'nats'], { ...options, shards: 1 }, log);
    const sizes = options.shards.map(
      (shards): Entrant => ({
        ...own,
        setup: { ...own.setup, shards },
        label: `flowbus with ${shards} ${shards === 1 ? 'shard' : 'shards'}`,
      }),
    );
    const results: Result[] = [];
    for (const rate of options.rate)
      results.push(
        ...(await runBeside('cores', taskOf(rate, options), [...sizes, ...others], options.runs, log)),
      );
    return results;
  },
};
