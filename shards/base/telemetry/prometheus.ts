/**
 * Renders the telemetry blocks of all engines in the text format of Prometheus. Any process of the node can
 * do this without help from the others.
 */
import { FINDING_CODES, type Finding } from '../../../lib/telemetry/finding.js';
import { type SlowAgent, worstOf } from '../../../lib/telemetry/slow-agents.js';
import { type ModelUsage, NO_USAGE } from '../../../lib/wire/usage.js';
import { Chores, LONG_STRIDE, type Strides } from '../queues/chores.js';
import {
  ERROR_CODES,
  HISTOGRAM_NAMES,
  type HistogramName,
  histogramCells,
  readBlock,
  type TelemetryBlock,
  type TelemetryReader,
} from './block.js';
import { C, COUNTER_NAMES, type CounterName, METRICS } from './counters.js';
import { Histogram } from './histogram.js';
import { type LedgerRow, mergeLedgers, REASON_NAMES } from './ledger.js';
import {
  MAX_CAPABILITIES,
  MAX_METERED_MODELS,
  MAX_METERED_QUOTAS,
  needsOf,
  type QuotaUsage,
} from './usage.js';

const MICROS = 1e6;
const CONTENT_TYPE = 'text/plain; version=0.0.4; charset=utf-8';
/** Lines of the page that are written without a pause. */
const LINES_PER_STRIDE = 100;

/**
 * Upper bounds in microseconds. Each is 125 × 2^n or below 128, so it lies on the edge of a cell. The counts
 * are therefore exact, except that a value equal to a bound is counted above it.
 */
export const BUCKET_BOUNDS: readonly number[] = [
  50, 100, 250, 500, 1000, 2000, 4000, 8000, 16_000, 32_000, 64_000, 128_000, 256_000, 512_000, 1_024_000,
  4_096_000, 16_384_000,
];

const HISTOGRAM_METRICS: Readonly<Record<HistogramName, { name: string; help: string }>> = {
  doorToSocket: {
    name: 'flowbus_door_to_socket_seconds',
    help: "Time from a frame's arrival until it is written to the subscriber's socket, sampled.",
  },
  loopDelay: {
    name: 'flowbus_loop_delay_seconds',
    help: 'How late the event loop ran a timer, sampled four times a second.',
  },
  latency: {
    name: 'flowbus_latency_seconds',
    help: 'Time from publisher to subscriber, with half the round trips of agents and links. Estimated from samples.',
  },
  liveLatency: {
    name: 'flowbus_live_latency_seconds',
    help: 'Like flowbus_latency_seconds, but without the messages that wait in mailboxes.',
  },
};

interface AttachedBlock {
  readonly worker: string;
  readonly block: TelemetryBlock;
  readonly histogram: (name: HistogramName) => Float64Array;
}

interface Sample {
  /** Follows the name of a histogram. */
  readonly suffix?: string;
  readonly labels: Readonly<Record<string, string | number>>;
  readonly value: number;
}

interface Metric {
  readonly name: string;
  readonly help: string;
  readonly type: 'counter' | 'gauge' | 'histogram';
  readonly read: () => Iterable<Sample>;
}

function escaped(text: string): string {
  return text.replaceAll('\\', '\\\\').replaceAll('\n', '\\n');
}

function lineOf(name: string, { suffix = '', labels, value }: Sample): string {
  const pairs = Object.entries(labels).map(
    ([label, text]) => `${label}="${escaped(`${text}`).replaceAll('"', '\\"')}"`,
  );
  const number = Math.abs(value) === Number.POSITIVE_INFINITY ? `${value < 0 ? '-' : '+'}Inf` : value;
  return `${name}${suffix}{${pairs}} ${number}\n`;
}

function bucketSamples(worker: string, cells: Float64Array): Sample[] {
  // Copy the cells, because the engine keeps counting and the buckets must add up.
  const histogram = new Histogram(cells.slice());
  const samples: Sample[] = BUCKET_BOUNDS.map((bound) => ({
    suffix: '_bucket',
    labels: { le: bound / MICROS, worker },
    value: histogram.below(bound),
  }));
  samples.push({ suffix: '_bucket', labels: { le: '+Inf', worker }, value: histogram.count });
  samples.push({ suffix: '_sum', labels: { worker }, value: histogram.sum / MICROS });
  samples.push({ suffix: '_count', labels: { worker }, value: histogram.count });
  return samples;
}

/** Adds up samples with equal labels, because all event streams have the same name. */
function summed(samples: readonly Sample[]): Sample[] {
  const sums = new Map<string, Sample>();
  for (const sample of samples) {
    const key = JSON.stringify(sample.labels);
    sums.set(key, { ...sample, value: sample.value + (sums.get(key)?.value ?? 0) });
  }
  return [...sums.values()];
}

/** Groups the counters by metric. Counters that differ only by label share one metric. */
function namesByMetric(): Map<string, CounterName[]> {
  const groups = new Map<string, CounterName[]>();
  for (const name of COUNTER_NAMES) {
    const group = groups.get(METRICS[name].metric);
    if (group === undefined) groups.set(METRICS[name].metric, [name]);
    else group.push(name);
  }
  return groups;
}

const MODEL_METRICS: readonly (readonly [field: keyof ModelUsage, metric: string, help: string])[] = [
  [
    'calls',
    'flowbus_model_calls_total',
    `Model calls of tasks. Beyond ${MAX_METERED_MODELS} models of a shard, the model is "other".`,
  ],
  ['input', 'flowbus_model_input_tokens_total', 'Input tokens of model calls, cached ones included.'],
  ['cached', 'flowbus_model_cached_tokens_total', 'Input tokens that the provider has read from its cache.'],
  ['output', 'flowbus_model_output_tokens_total', 'Output tokens of model calls, reasoning included.'],
  [
    'estimated',
    'flowbus_model_estimated_tokens_total',
    'Input and output tokens that are estimates, because the model gave no counts.',
  ],
];

/** A gauge that has one value for each limit gets the label `limit`. */
type QuotaValue = number | Readonly<Record<string, number | null>>;

const QUOTA_METRICS: readonly (readonly [
  metric: string,
  help: string,
  read: (quota: QuotaUsage) => QuotaValue,
])[] = [
  [
    'flowbus_quota_waiting',
    `Calls that wait for a quota. The metrics of quotas cover the ${MAX_METERED_QUOTAS} busiest that live on the node.`,
    ({ waiting }) => waiting,
  ],
  [
    'flowbus_quota_longest_wait_seconds',
    'The wait so far of the oldest call in the queue of a quota.',
    ({ longestWait }) => longestWait / 1000,
  ],
  [
    'flowbus_quota_paused_seconds',
    'Time until the pause of a quota ends.',
    ({ pausedFor }) => pausedFor / 1000,
  ],
  [
    'flowbus_quota_used',
    'Use of a quota, by limit: the requests and tokens of the last minute, and the running calls as concurrency.',
    ({ used, running }) => ({ ...used, concurrency: running }),
  ],
  ['flowbus_quota_limit', 'The limits that apply to a quota.', ({ limits }) => limits],
];

export interface RenderedMetrics {
  readonly contentType: string;
  readonly body: string;
}

/** The page has about 5 KB per engine, plus one line for each root and reason of the drop ledger. */
export class MetricsPage {
  readonly #reader: TelemetryReader;
  readonly #chores: Chores;
  readonly #metrics: Metric[] = [];
  #ledgers: LedgerRow[][] = [];
  #attached: AttachedBlock[] = [];
  #slow: SlowAgent[] = [];
  #findings: readonly Finding[] = [];
  #rendering: Promise<RenderedMetrics> | null = null;

  constructor(reader: TelemetryReader, chores: Chores = new Chores()) {
    this.#chores = chores;
    this.#reader = reader;
    for (const [metric, names] of namesByMetric()) {
      const { help, kind } = METRICS[names[0]];
      this.#add(metric, help, kind, () => this.#counters(names));
    }
    for (const name of HISTOGRAM_NAMES) {
      const { name: metric, help } = HISTOGRAM_METRICS[name];
      this.#add(metric, help, 'histogram', () => this.#buckets(name));
    }
    this.#add(
      'flowbus_finding',
      'The findings of flowbus cluster check, as this node sees its cluster: 2 if the bus refuses work for that reason, 1 if it only needs attention, and otherwise 0.',
      'gauge',
      () => this.#levels(),
    );
    this.#add('flowbus_errors_total', 'Errors reported to clients, by code.', 'counter', () =>
      this.#errors(),
    );
    this.#add(
      'flowbus_dropped_total',
      'Live messages that were dropped, by reason and by root (the first level of the topic).',
      'counter',
      () => this.#dropped(),
    );
    this.#add(
      'flowbus_slow_agent_bytes',
      'Bytes queued for a slow or stuck agent. Covers the worst eight agents of the node.',
      'gauge',
      () => this.#waiting(),
    );
    this.#add(
      'flowbus_held',
      'Topics on which a slow agent (by) holds back a publisher (agent). Covers the worst eight agents, with four publishers each.',
      'gauge',
      () => this.#held(),
    );
    this.#add(
      'flowbus_workers_needed',
      `Workers that a capability needs, on the node that has its mailbox. Covers the ${MAX_CAPABILITIES} neediest capabilities of the node.`,
      'gauge',
      () => this.#needed(),
    );
    this.#add(
      'flowbus_damaged_mailbox',
      'Is 1 for each of the first 20 mailboxes that flowbus_damaged_mailboxes counts.',
      'gauge',
      () => this.#damagedMailboxes(),
    );
    this.#add(
      'flowbus_archive_missing_tasks',
      'Finished tasks that a damaged archive has lost within the last day, and that no other node had. Beyond 20 mailboxes, the rest count as others.',
      'gauge',
      () => this.#missingTasks(),
    );
    for (const [field, metric, help] of MODEL_METRICS)
      this.#add(metric, help, 'counter', () => this.#models(field));
    for (const [metric, help, read] of QUOTA_METRICS)
      this.#add(metric, help, 'gauge', () => this.#quotas(read));
  }

  /** Renders the current values. Concurrent callers share one rendering. Rejects if the reader throws. */
  render(findings: readonly Finding[] = []): Promise<RenderedMetrics> {
    this.#findings = findings;
    this.#rendering ??= this.#chores.run('the metrics page', this.#render()).finally(() => {
      this.#rendering = null;
    });
    return this.#rendering;
  }

  *#render(): Strides<RenderedMetrics> {
    this.#attached = this.#reader.blocks().flatMap((region) => {
      const block = readBlock(region);
      if (block === null) return [];
      const { worker, buffer, offset } = region;
      return [{ worker, block, histogram: (name) => histogramCells(buffer, offset, name) }];
    });
    this.#slow = worstOf(this.#attached.flatMap(({ block }) => block.slow.read()));
    for (const { block } of this.#attached) {
      yield LONG_STRIDE;
      this.#ledgers.push(block.ledger.read());
    }
    const sections: string[] = [];
    let lines = 0;
    for (const { name, help, type, read } of this.#metrics) {
      let text = `# HELP ${name} ${escaped(help)}\n# TYPE ${name} ${type}\n`;
      for (const sample of read()) {
        text += lineOf(name, sample);
        if (++lines % LINES_PER_STRIDE === 0) yield LONG_STRIDE;
      }
      sections.push(text);
    }
    return { contentType: CONTENT_TYPE, body: sections.join('\n') };
  }

  #add(name: string, help: string, type: Metric['type'], read: Metric['read']): void {
    this.#metrics.push({ name, help, type, read });
  }

  *#buckets(name: HistogramName): Generator<Sample> {
    for (const { worker, histogram } of this.#attached) yield* bucketSamples(worker, histogram(name));
  }

  #counters(names: readonly CounterName[]): Sample[] {
    return this.#attached.flatMap(({ worker, block }) =>
      names.map((name) => ({ labels: { ...METRICS[name].labels, worker }, value: block.counters[C[name]] })),
    );
  }

  #levels(): Sample[] {
    return FINDING_CODES.map((code) => {
      const found = this.#findings.filter(({ event }) => event === code);
      return {
        labels: { code },
        value: found.some(({ refuses }) => refuses) ? 2 : Math.min(1, found.length),
      };
    });
  }

  #errors(): Sample[] {
    return ERROR_CODES.map((code, cell) => ({
      labels: { code },
      value: this.#attached.reduce((sum, { block }) => sum + block.errors[cell], 0),
    }));
  }

  /**
   * Roots are not known in advance. "(other)" exists from the start, and a new root brings all its reasons.
   */
  #dropped(): Sample[] {
    return mergeLedgers(this.#ledgers.splice(0)).flatMap(({ root, counts }) =>
      REASON_NAMES.map((reason, column) => ({ labels: { root, reason }, value: counts[column] })),
    );
  }

  #needed(): Sample[] {
    return needsOf(this.#attached.flatMap(({ block }) => block.usage.read() ?? [])).map(
      ({ name, needed }) => ({ labels: { capability: name }, value: needed }),
    );
  }

  #damagedMailboxes(): Sample[] {
    return this.#attached
      .flatMap(({ block }) => block.usage.read()?.damagedMailboxes ?? [])
      .map((mailbox) => ({ labels: { mailbox }, value: 1 }));
  }

  #missingTasks(): Sample[] {
    return this.#attached
      .flatMap(({ block }) => block.usage.read()?.archiveLosses ?? [])
      .map(({ mailbox, tasks }) => ({ labels: { mailbox }, value: tasks }));
  }

  #models(field: keyof ModelUsage): Sample[] {
    return this.#attached.flatMap(({ worker, block }) =>
      Object.entries({ other: NO_USAGE, ...block.usage.read()?.models }).map(([model, usage]) => ({
        labels: { model, worker },
        value: usage[field] ?? 0,
      })),
    );
  }

  *#quotas(read: (quota: QuotaUsage) => QuotaValue): Generator<Sample> {
    for (const usage of this.#attached.flatMap(({ block }) => block.usage.read()?.quotas ?? [])) {
      const [quota, values] = [usage.name, read(usage)];
      if (typeof values === 'number') yield { labels: { quota }, value: values };
      else
        for (const [limit, value] of Object.entries(values))
          if (value !== null) yield { labels: { quota, limit }, value };
    }
  }

  #waiting(): Sample[] {
    return summed(
      this.#slow.map(({ agentId: agent, state, waiting }) => ({ labels: { agent, state }, value: waiting })),
    );
  }

  #held(): Sample[] {
    return summed(
      this.#slow.flatMap(({ agentId: by, holds }) =>
        holds.map(({ agentId: agent, topics, moreTopics }) => ({
          labels: { agent, by },
          value: topics.length + moreTopics,
        })),
      ),
    );
  }
}
