/** Measures streamed text. The delay of a piece runs from its due time at the writer to its arrival at the reader. */
import { now } from './clock.js';
import type { Role } from './role.js';
import type { StreamerOperations } from './roles/streamer.js';
import { accountOf, type CommonOptions, type Run } from './scenario.js';
import { LEAD_TIME, lengthsOf, TIMEOUT } from './scenarios/latency.js';
import { arrivals, costs, type Stage } from './stage.js';

/** The pieces that each stream writes in a second, as a model does. */
export const PIECES_PER_SECOND = 50;

/** One run with `count` streams from one writer to one reader. */
export async function runStreams(stage: Stage, count: number, options: CommonOptions): Promise<Run> {
  const streamer = async (): Promise<Role<StreamerOperations>> => {
    const role = await stage.role<StreamerOperations>('streamer');
    await role.ask('connect', { bus: stage.bus, url: stage.url, count });
    return role;
  };
  const [writer, reader] = await Promise.all([streamer(), streamer()]);
  await writer.ask('offer', null);
  await reader.ask('read', null);
  const [opened] = await arrivals(count, async () => [await writer.ask('opened', null)]);
  if (opened < count) throw new Error(`Only ${opened} of ${count} streams have begun.`);

  const { warmup, length } = lengthsOf(options);
  const rate = count * PIECES_PER_SECOND;
  const start = now() + LEAD_TIME;
  const messages = Math.round((length * rate) / 1000);
  const schedule = { rate, start, messages, warmup: Math.round((warmup * rate) / 1000) };
  await reader.ask('expect', schedule);
  const [lateness, [before, after]] = await Promise.all([
    writer.ask('write', schedule, length + TIMEOUT),
    stage.usages(start + warmup, start + length),
  ]);
  const received = await arrivals(messages, async () => [await reader.ask('received', null)]);
  const { p50, p95, p99 } = await reader.ask('delays', null);
  return {
    values: { p50, p95, p99, latenessP99: lateness.p99, ...costs(before, after, rate) },
    account: accountOf(messages, received),
    notes: [],
  };
}
