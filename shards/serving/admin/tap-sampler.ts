/**
 * Chooses the messages that a tap shows, so that a flood cannot hide a rare topic.
 *
 * Each message gets a rank, and the lowest ranks stay. The rank grows with each message of the same topic, and with
 * each topic that has the same first level. So a flood mostly displaces itself, even if it uses many topics.
 */
import { type TappedMessage, timelineOf } from '../../../lib/telemetry/tap.js';
import { topicRoot } from '../../../lib/topics/topic.js';
import type { Answer } from '../../live/control/query.js';

const MAX_MESSAGES = 100;
/** The JSON size at which a sample is full. The last message may exceed it, and the sample still fits a record. */
const MAX_BYTES = 64 * 1024;

/** A smaller change of the system clock is ignored (ms). Rounding alone would reorder the messages of two samples. */
const CLOCK_JUMP = 100;

/** How far the system clock is ahead of the monotonic clock (ms). */
let ahead = 0;

interface Kept {
  readonly message: TappedMessage;
  readonly rank: number;
  /** Counts the calls of `add`. The messages of one batch have the same time, and must keep their order. */
  readonly arrival: number;
}

export class TapSampler {
  /** In the order of their ranks. */
  readonly #kept: Kept[] = [];
  #added = 0;
  /** The rank of the next message, by topic and for new topics by first level. Only `add` makes entries. */
  readonly #byTopic = new Map<string, number>();
  readonly #byRoot = new Map<string, number>();

  /** Whether `add` would keep a message on `topic`, whose first level is `root`. It allocates nothing. */
  wants(topic: string, root: string): boolean {
    return this.#kept.length < MAX_MESSAGES || this.#rankOf(topic, root) < this.#kept[MAX_MESSAGES - 1].rank;
  }

  add(message: TappedMessage): void {
    const { topic } = message;
    const root = topicRoot(topic);
    if (!this.wants(topic, root)) return;
    const rank = this.#rankOf(topic, root);
    if (!this.#byTopic.has(topic)) this.#byRoot.set(root, rank + 1);
    this.#byTopic.set(topic, rank + 1);
    const at = this.#kept.findLastIndex((other) => other.rank <= rank) + 1;
    this.#kept.splice(at, 0, { message, rank, arrival: this.#added++ });
    if (this.#kept.length > MAX_MESSAGES) this.#kept.pop();
  }

  /** The messages with the lowest ranks that fit into a sample, in the order of time. */
  messages(): TappedMessage[] {
    const fitting: Kept[] = [];
    let bytes = 0;
    for (const kept of this.#kept) {
      if (bytes > MAX_BYTES) break;
      fitting.push(kept);
      bytes += Buffer.byteLength(JSON.stringify(kept.message));
    }
    return timelineOf(fitting.sort((a, b) => a.arrival - b.arrival).map(({ message }) => message));
  }

  #rankOf(topic: string, root: string): number {
    return this.#byTopic.get(topic) ?? this.#byRoot.get(root) ?? 0;
  }
}

/** Takes one sample from the samples of several shards or nodes. One failure fails the whole query. */
export function mergeSamples(answers: readonly (readonly [source: string, answer: Answer | null])[]): Answer {
  const parts: Answer<'tap'>[] = [];
  const silent: string[] = [];
  for (const [source, answer] of answers) {
    if (answer === null) silent.push(source);
    else if (answer.op === 'tap') parts.push(answer);
    else return answer;
  }
  const all = parts.flatMap(({ sample }) => sample.messages).sort((a, b) => a.time - b.time);
  const sampler = new TapSampler();
  for (const message of all) sampler.add(message);
  const messages = sampler.messages();
  const leftOut = parts.reduce((sum, { sample }) => sum + sample.leftOut, all.length - messages.length);
  const missing = [...silent, ...parts.flatMap(({ sample }) => sample.missing)];
  const replyPrefix = parts.find((part) => part.replyPrefix !== null)?.replyPrefix ?? null;
  return { op: 'tap', sample: { messages, leftOut, missing }, replyPrefix };
}

/**
 * Turns the monotonic times in a node's sample into times of day. One shard does this for all, so that their
 * messages keep their order.
 */
export function withTimesOfDay(answer: Answer<'tap'>): Answer<'tap'> {
  const measured = Date.now() - Number(process.hrtime.bigint()) / 1e6;
  if (Math.abs(measured - ahead) > CLOCK_JUMP) ahead = measured;
  const messages = answer.sample.messages.map((message) => ({ ...message, time: message.time + ahead }));
  return { ...answer, sample: { ...answer.sample, messages } };
}
