/** Publishers send at full speed, and every subscriber receives every message. */
import { InvalidArgumentError, Option } from 'commander';
import type { ClientName } from '../buses/bus.js';
import { sleep } from '../clock.js';
import { idleAgentsFlag, integer, integers, payloadsFlag } from '../flags.js';
import type { Role } from '../role.js';
import type { PublisherOperations } from '../roles/publisher.js';
import type { SubscriberOperations } from '../roles/subscriber.js';
import {
  accountOf,
  type CommonOptions,
  type FigureShape,
  type Run,
  repeat,
  type Scenario,
  shardConditions,
} from '../scenario.js';
import { arrivals, costs, onStage, type Stage, setupOf, type Usage } from '../stage.js';
import { amongIdleAgents } from '../swarms.js';

const TOPIC = 'bench.throughput';
const SECONDS = 4;
/** Long enough for the JIT compilers of all processes to settle (s). */
const WARMUP = 5;

/** Messages per cycle of the publisher's event loop. */
export const BURST = 256;

/** One case: how many publishers send which messages to how many subscribers. */
export interface Load {
  publishers: number;
  subscribers: number;
  payload: number;
  burst: number;
  topics: number;
  /** Overrides the kinds of client, and makes the payloads text. */
  clients?: { publishers: ClientName; subscribers: ClientName };
  /** Makes the payloads objects, which travel as JSON. */
  json?: boolean;
}

export interface ThroughputOptions extends CommonOptions {
  cases: readonly { publishers: number; subscribers: number }[];
  payload: readonly number[];
  burst: readonly number[];
  idleAgents: number;
  topics: number;
}

type Mark = { count: number; at: number };

function rateOf(before: Mark, after: Mark): number {
  return ((after.count - before.count) / (after.at - before.at)) * 1000;
}

/** The total rate of several processes between their marks (messages per second). */
export function rates(before: readonly Mark[], after: readonly Mark[]): number {
  return before.reduce((sum, mark, index) => sum + rateOf(mark, after[index]), 0);
}

interface Measured {
  publishers: Mark[];
  subscribers: Mark[];
  broker: Usage;
}

/** Each process reports its count with its own timestamp, because a busy process answers late. */
async function measure(
  stage: Stage,
  publishers: readonly Role<PublisherOperations>[],
  subscribers: readonly Role<SubscriberOperations>[],
): Promise<Measured> {
  const broker = stage.usage();
  const [published, received] = await Promise.all([
    Promise.all(publishers.map((publisher) => publisher.ask('mark', null))),
    Promise.all(subscribers.map((subscriber) => subscriber.ask('mark', null))),
  ]);
  return { publishers: published, subscribers: received, broker };
}

/** One run of `load`. `index` goes into the agents' names, so it changes their shards. */
export async function runLoad(stage: Stage, load: Load, options: CommonOptions, index: number): Promise<Run> {
  const { payload, burst, topics, clients, json } = load;
  const subscribers = await Promise.all(
    Array.from({ length: load.subscribers }, (_, number) =>
      stage.subscriber(`subscriber-${index}-${number}`, clients?.subscribers),
    ),
  );
  const receivers = subscribers.map(({ role }) => role);
  const pattern = topics === 1 ? TOPIC : `${TOPIC}.**`;
  await Promise.all(receivers.map((receiver) => receiver.ask('subscribe', { pattern, timed: false, json })));
  const publishers = await Promise.all(
    Array.from({ length: load.publishers }, (_, number) =>
      stage.publisher(`publisher-${index}-${number}`, clients?.publishers),
    ),
  );
  const senders = publishers.map(({ role }) => role);
  await Promise.all(
    senders.map((sender) =>
      sender.ask('flood', { topic: TOPIC, topics, payload, burst, json, text: clients !== undefined }),
    ),
  );
  await sleep((options.warmup ?? WARMUP) * 1000);
  const before = await measure(stage, senders, receivers);
  await sleep((options.seconds ?? SECONDS) * 1000);
  const after = await measure(stage, senders, receivers);
  const finished = await Promise.all(senders.map((sender) => sender.ask('finish', null)));
  const total = finished.reduce((sum, { published }) => sum + published, 0);
  const received = await arrivals(total, async () => {
    const marks = await Promise.all(receivers.map((receiver) => receiver.ask('mark', null)));
    return marks.map(({ count }) => count);
  });
  const notes = await Promise.all(receivers.map((receiver) => receiver.ask('notes', null)));
  const delivered = rates(before.subscribers, after.subscribers);
  return {
    values: {
      delivered,
      published: rates(before.publishers, after.publishers),
      ...costs(before.broker, after.broker, delivered),
      batch: await stage.batch(),
      acrossShards: await stage.acrossShards(publishers, subscribers),
      ...(await stage.shards()),
    },
    account: accountOf(total, received),
    notes: [...finished.flatMap((one) => one.notes), ...notes.flat()],
  };
}

const FIGURES: readonly FigureShape[] = [
  { name: 'delivered', unit: 'per second' },
  { name: 'published', unit: 'per second' },
  { name: 'cpuPerDelivery', unit: 'ns' },
  { name: 'batch', unit: 'count' },
  { name: 'acrossShards', unit: 'count' },
  { name: 'shards', unit: 'count' },
];

function conditionsOf(load: Load, options: ThroughputOptions): Record<string, string | number> {
  return {
    'payload bytes': load.payload,
    'messages per burst': load.burst,
    ...(load.topics === 1 ? {} : { topics: load.topics }),
    ...(options.idleAgents > 0 && { 'idle agents': options.idleAgents }),
    'warm-up s': options.warmup ?? WARMUP,
    'measured s': options.seconds ?? SECONDS,
    ...shardConditions(options),
  };
}

function loadsOf({ cases, payload: payloads, burst: bursts, topics }: ThroughputOptions): Load[] {
  return cases.flatMap((one) =>
    payloads.flatMap((payload) => bursts.map((burst) => ({ ...one, payload, burst, topics }))),
  );
}

function caseList(text: string): ThroughputOptions['cases'] {
  return text.split(',').map((part) => {
    const numbers = part.split(':');
    if (numbers.length !== 2)
      throw new InvalidArgumentError('It must be a list of publishers:subscribers, such as 1:1,1:10.');
    const [publishers, subscribers] = numbers.map(integer(1, 1000));
    return { publishers, subscribers };
  });
}

export const throughput: Scenario = {
  name: 'throughput',
  summary: 'publishers at full speed, to one subscriber and to ten',
  byDefault: true,
  flags: [
    new Option('--cases <list>', 'publishers:subscribers, a case for each')
      .argParser(caseList)
      .default(caseList('1:1,1:10'), '1:1,1:10'),
    payloadsFlag(),
    idleAgentsFlag(),
    new Option(
      '--burst <list>',
      'messages published per cycle of the event loop, a case for each; 1: no batching',
    )
      .argParser(integers(1, 100_000))
      .default([BURST], String(BURST)),
    new Option('--topics <n>', 'number of topics, used in random order')
      .argParser(integer(1, 1_000_000))
      .default(1),
  ],
  async run(options: ThroughputOptions, log) {
    const results = [];
    for (const load of loadsOf(options)) {
      const what = {
        scenario: 'throughput',
        case: `${load.publishers}→${load.subscribers}`,
        conditions: conditionsOf(load, options),
        figures: FIGURES,
      };
      results.push(
        await repeat(what, options.runs, log, (index) =>
          onStage(setupOf('flowbus', options), (stage) =>
            amongIdleAgents(stage, options.idleAgents, () => runLoad(stage, load, options, index)),
          ),
        ),
      );
    }
    return results;
  },
};
