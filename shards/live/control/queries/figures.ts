import type { Stored } from '../../../../lib/telemetry/figures.js';
import {
  BUCKETS,
  figuresOf,
  MINUTES_PER_PAGE,
  type NodeMinutes,
  type NodeWindow,
  READING_NUMBERS,
  TIMING_NUMBERS,
} from '../../../base/telemetry/reading.js';
import { type Check, count, list, object, orNothing, orNull, shape, text, where } from '../shape.js';
import { missing } from './rights.js';

const amount: Check = (value) => Number.isFinite(value) && (value as number) >= 0;
const amounts = (names: readonly string[], check = amount): Record<string, Check> =>
  Object.fromEntries(names.map((name) => [name, check]));
const latency: Check = (value) => list(amount)(value) && (value as number[]).length <= BUCKETS;
const reading = object({
  ...amounts(READING_NUMBERS),
  latency,
  live: orNothing(object({ ...amounts(TIMING_NUMBERS), latency })),
  stored: orNothing(shape<Stored>({ backlog: amount, deadLetters: amount })),
});
const figures: Record<string, Check> = Object.fromEntries(
  Object.entries(figuresOf([])).map(([group, values]) => [
    group,
    object(amounts(Object.keys(values), orNull(amount))),
  ]),
);
const shardStats = object({ ...figures, shard: count, state: text });

/** The last `window` milliseconds. */
export const latest = object({ window: count });
/** `first` counts minutes from the Unix epoch. */
export const minutes = object({ first: count, count: where(count, (asked) => asked <= MINUTES_PER_PAGE) });

export const latestAnswer = object({
  nodes: list(shape<NodeWindow>({ node: text, reading, shards: list(shardStats) })),
  missing,
});
export const minutesAnswer = object({
  nodes: list(shape<NodeMinutes>({ node: text, minutes: list(orNull(reading)) })),
  missing,
});
