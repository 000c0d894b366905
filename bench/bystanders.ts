/** Measures the latency between a publisher and a subscriber while the broker does other work. */
import { MAX_SHARDS } from '../lib/config/keys.js';
import { stolenTime } from './accounting.js';
import type { ClientName } from './buses/bus.js';
import { now, sleep } from './clock.js';
import { accountOf, type CommonOptions, type Run } from './scenario.js';
import { arrivals, type Setup, type Stage, setupOf } from './stage.js';

const TOPIC = 'bench.live';
const PAYLOAD = 64;
export const SECONDS = 10;
const WARMUP = 2;
/** The publisher's schedule starts LEAD_TIME ahead, and may overrun by TIMEOUT (ms). */
export const LEAD_TIME = 50;
export const TIMEOUT = 60_000;

/**
 * Pauses of the machine would hide the delays of every case, so that each ratio would be near 1. They show as
 * stolen time (percent of a case). A container's limit on processor time shows only in the empty broker's P99 (µs).
 */
export const MOST_STOLEN = 0.5;
export const NOISY_P99 = 10_000;
const NOISY = 'This machine paused during this case or the one without load, so the two cannot be compared.';

/** Measures one case while `meanwhile` runs. `longer` extends the measurement (ms). */
export type Measure = (name: string, meanwhile?: () => Promise<unknown>, longer?: number) => Promise<void>;

/** Runs all shards from the start. A shard that started during a case would disturb it, and move the agents. */
export function steadySetup(options: CommonOptions, data: string | null = null): Setup {
  return setupOf('flowbus', { ...options, minShards: options.minShards ?? MAX_SHARDS }, data);
}

/**
 * Connects a publisher and a subscriber to the first node. The first case must be the one without load.
 * Before each case, messages flow unmeasured for `runUp` ms.
 */
export async function meterOn(
  stage: Stage,
  options: CommonOptions & { rate: number; runUp?: number },
  keep: (name: string, run: Run) => void,
  speaks: ClientName = stage.bus,
): Promise<Measure> {
  const { role: publisher } = await stage.publisher('publisher', speaks);
  const { role: subscriber } = await stage.subscriber('subscriber', speaks, stage.url);
  await subscriber.ask('subscribe', { pattern: TOPIC, timed: true });
  const { rate, runUp = 0 } = options;
  let published = 0;
  const pace = async (length: number): Promise<Run['account']> => {
    const start = now() + LEAD_TIME;
    const messages = Math.round((length * rate) / 1000);
    await subscriber.ask('recordFrom', start);
    await publisher.ask(
      'pace',
      { topic: TOPIC, payload: PAYLOAD, rate, start, messages, warmup: 0 },
      length + TIMEOUT,
    );
    const before = published;
    published += messages;
    return accountOf(
      messages,
      await arrivals(messages, async () => [(await subscriber.ask('mark', null)).count - before]),
    );
  };
  const longTurns = async (): Promise<number> => (await stage.counters('flowbus_long_turns_total'))[0];
  // The first request for metrics loads code, so it belongs to the warm-up.
  await longTurns();
  await pace((options.warmup ?? WARMUP) * 1000);
  let empty: { p99: number; stolen: number } | null = null;
  return async (name, meanwhile, longer = 0) => {
    if (runUp > 0) await pace(runUp);
    const before = await longTurns();
    const stolenBefore = stolenTime() ?? 0;
    const [account] = await Promise.all([
      pace(lengthOf(options) + longer),
      sleep(2 * LEAD_TIME).then(meanwhile),
    ]);
    const stolen = (100 * ((stolenTime() ?? 0) - stolenBefore)) / (lengthOf(options) + longer);
    const { p50, p99, max } = await subscriber.ask('latencies', null);
    empty ??= { p99, stolen };
    const isNoisy = empty.p99 > NOISY_P99 || Math.max(empty.stolen, stolen) > MOST_STOLEN;
    const p99OverEmpty = isNoisy ? null : p99 / empty.p99;
    const values = { p50, p99, max, p99OverEmpty, longTurns: (await longTurns()) - before, stolen };
    const notes = [...(await subscriber.ask('notes', null)), ...(isNoisy ? [NOISY] : [])];
    keep(name, { values, account, notes });
  };
}

export function lengthOf({ seconds }: CommonOptions): number {
  return (seconds ?? SECONDS) * 1000;
}
