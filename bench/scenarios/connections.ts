/** Measures many idle agents: their connect rate and memory, a broadcast, and their heartbeats. */
import { availableParallelism } from 'node:os';
import { Option } from 'commander';
import { openFilesLimit } from '../accounting.js';
import { now } from '../clock.js';
import { integer, payloadFlag } from '../flags.js';
import type { Role } from '../role.js';
import { Recorder } from '../roles/latency.js';
import type { PublisherOperations } from '../roles/publisher.js';
import type { SwarmOperations } from '../roles/swarm.js';
import {
  type CommonOptions,
  type FigureShape,
  median,
  type Run,
  repeat,
  type Scenario,
  ScenarioRefused,
  shardConditions,
} from '../scenario.js';
import { onStage, type Stage, setupOf } from '../stage.js';
import { connectAll, SWARMS, startSwarms, TOPIC } from '../swarms.js';

/** Broadcasts per run. The first is a warm-up. */
const BROADCASTS = 6;

/** Rounds per run in which all agents send a heartbeat at once. The first is a warm-up. */
const HEARTBEATS = 6;
/** The SDK's default heartbeat interval (ms). */
const HEARTBEAT_INTERVAL = 15_000;
/** How long to measure spread-out heartbeats, and the silence before them. */
const SECONDS = 3;
/** A joint start lies this far in the future (ms), so that all processes learn of it in time. */
const LEAD_TIME = 200;

/** How long a broadcast or a round of heartbeats may take (ms). */
const TIMEOUT = 30_000;

/** As a warm-up, one in WARMUP_FRACTION agents connects and leaves, but at least MIN_WARMUP. */
const WARMUP_FRACTION = 20;
const MIN_WARMUP = 10;

/** A generous count of the files that a Node process has open besides its connections. */
const OTHER_FILES = 200;
/** Hashing is uneven, so a shard may get this many times its portion of the agents. */
const UNEVEN = 1.5;

interface ConnectionsOptions extends CommonOptions {
  agents: number;
  swarms: number;
  payload: number;
}

/** Throws `ScenarioRefused` if the limit of open files is too low. */
function checkLimit(options: ConnectionsOptions): void {
  const limit = openFilesLimit();
  if (limit === null) return;
  const shards = options.shards ?? availableParallelism();
  const busiest = Math.max(options.agents / options.swarms, Math.min(1, UNEVEN / shards) * options.agents);
  const needed = Math.ceil(busiest) + OTHER_FILES;
  if (needed > limit) {
    throw new ScenarioRefused(
      `connections: ${options.agents} agents need ${needed} open files in one process, and ${limit} are allowed. ` +
        `Raise the limit ("ulimit -Hn", or LimitNOFILE), or use fewer with --agents.`,
    );
  }
}

/** Milliseconds from publishing until the last agent has the message. */
async function broadcast(
  publisher: Role<PublisherOperations>,
  swarms: readonly Role<SwarmOperations>[],
  payload: number,
  number: number,
): Promise<number> {
  const timeout = TIMEOUT;
  const [at, ...times] = await Promise.all([
    publisher.ask('single', { topic: TOPIC, payload, number }),
    ...swarms.map((swarm) => swarm.ask('broadcast', { number, timeout }, 2 * timeout)),
  ]);
  return Math.max(...times.map((time) => time.at)) - at;
}

interface Heartbeat {
  /** Milliseconds from the due time to each answer. */
  answers: number[];
  /** The broker's CPU time per heartbeat (µs). */
  cpu: number | null;
}

/** All agents send a heartbeat at once, which is the worst case. */
async function heartbeat(
  stage: Stage,
  swarms: readonly Role<SwarmOperations>[],
  agents: number,
): Promise<Heartbeat> {
  const before = stage.cpu().cpu;
  const what = { due: now() + LEAD_TIME, timeout: TIMEOUT };
  const answers = await Promise.all(swarms.map((swarm) => swarm.ask('heartbeat', what, 2 * TIMEOUT)));
  const after = stage.cpu().cpu;
  return {
    answers: answers.flat(),
    cpu: before === null || after === null ? null : ((after - before) * 1000) / agents,
  };
}

/**
 * The broker's CPU load while agents are silent, and while they send heartbeats at the SDK's interval. A
 * burst cannot predict this: a heartbeat that arrives alone costs several times as much.
 */
async function beatInTurn(stage: Stage, swarms: readonly Role<SwarmOperations>[], length: number) {
  const from = now();
  const silent = await stage.cpuFraction(from, from + length);
  const start = now() + LEAD_TIME;
  const end = start + length;
  const what = { start, end, interval: HEARTBEAT_INTERVAL, timeout: TIMEOUT };
  const [beating, ...beats] = await Promise.all([
    stage.cpuFraction(start, end),
    ...swarms.map((swarm) => swarm.ask('beatInTurn', what, LEAD_TIME + length + 2 * TIMEOUT)),
  ]);
  const sent = beats.reduce((sum, swarm) => sum + swarm.sent, 0);
  const answered = beats.reduce((sum, swarm) => sum + swarm.answered, 0);
  return { silent, beating, sent, answered };
}

async function run(stage: Stage, options: ConnectionsOptions): Promise<Run> {
  const { agents, payload } = options;
  const { role: publisher } = await stage.publisher('publisher');
  const target = await startSwarms(stage, options.swarms);
  const { swarms } = target;
  await connectAll(target, 'warm', Math.max(MIN_WARMUP, Math.floor(agents / WARMUP_FRACTION)));
  await Promise.all(swarms.map((swarm) => swarm.ask('disperse', null)));

  const before = await stage.settledMemory();
  const cpuBefore = stage.cpu().cpu;
  const { began, ended } = await connectAll(target, 'agent', agents);
  const cpuAfter = stage.cpu().cpu;
  const after = await stage.settledMemory();

  const times: number[] = [];
  for (let number = 0; number < BROADCASTS; number++) {
    const time = await broadcast(publisher, swarms, payload, number);
    if (number > 0) times.push(time);
  }
  const beats: Heartbeat[] = [];
  for (let number = 0; number < HEARTBEATS; number++) {
    const beat = await heartbeat(stage, swarms, agents);
    if (number > 0) beats.push(beat);
  }
  const cpuPerHeartbeat = beats.some(({ cpu }) => cpu === null) ? null : median(beats.map(({ cpu }) => cpu!));
  const recorder = new Recorder();
  for (const { answers } of beats) for (const time of answers) recorder.record(time);
  const answers = recorder.percentiles();
  const inTurn = await beatInTurn(stage, swarms, (options.seconds ?? SECONDS) * 1000);

  const received = await Promise.all(swarms.map((swarm) => swarm.ask('received', null)));
  const notes = await Promise.all(swarms.map((swarm) => swarm.ask('notes', null)));
  const finished = await publisher.ask('finish', null);
  const total = received.reduce((sum, count) => sum + count, answers.count + inTurn.answered);
  const expected = agents * (BROADCASTS + HEARTBEATS - 1) + inTurn.sent;
  const time = median(times);
  return {
    values: {
      connects: (agents / (ended - began)) * 1000,
      memoryEach: before === null || after === null ? null : (after.bytes - before.bytes) / agents,
      memoryBefore: before?.bytes ?? null,
      cpuPerConnect:
        cpuBefore === null || cpuAfter === null ? null : ((cpuAfter - cpuBefore) * 1000) / agents,
      broadcast: time,
      broadcastRate: (agents / time) * 1000,
      heartbeat: median(beats.map((beat) => beat.answers.reduce((last, time) => Math.max(last, time), 0))),
      heartbeatP50: answers.p50,
      heartbeatP99: answers.p99,
      cpuPerHeartbeat,
      silentCores: inTurn.silent,
      heartbeatCores: inTurn.beating,
    },
    account: {
      expected,
      received: total,
      lost: Math.max(0, expected - total),
      repeated: Math.max(0, total - expected),
    },
    notes: [
      ...finished.notes,
      ...notes.flat(),
      ...(after === null ? [] : [`memory is ${after.measure} of primary and shards, shared memory included`]),
    ],
  };
}

const FIGURES: readonly FigureShape[] = [
  { name: 'memoryEach', unit: 'bytes' },
  { name: 'memoryBefore', unit: 'bytes' },
  { name: 'connects', unit: 'per second' },
  { name: 'cpuPerConnect', unit: 'us' },
  { name: 'broadcast', unit: 'ms' },
  { name: 'broadcastRate', unit: 'per second' },
  { name: 'heartbeat', unit: 'ms' },
  { name: 'heartbeatP50', unit: 'us' },
  { name: 'heartbeatP99', unit: 'us' },
  { name: 'cpuPerHeartbeat', unit: 'us' },
  { name: 'silentCores', unit: 'cores' },
  { name: 'heartbeatCores', unit: 'cores' },
];

export const connections: Scenario = {
  name: 'connections',
  summary: 'idle agents: connect rate, broker memory, a broadcast and heartbeats',
  byDefault: false,
  flags: [
    new Option('--agents <n>', 'number of agents').argParser(integer(1, 1_000_000)).default(10_000),
    new Option('--swarms <n>', 'processes that run the agents').argParser(integer(1, 64)).default(SWARMS),
    payloadFlag(),
  ],
  async run(options: ConnectionsOptions, log) {
    checkLimit(options);
    const what = {
      scenario: 'connections',
      case: '',
      conditions: {
        agents: options.agents,
        'swarm processes': options.swarms,
        'payload bytes': options.payload,
        'broadcasts per run': BROADCASTS - 1,
        ...shardConditions(options),
      },
      figures: FIGURES,
    };
    const result = await repeat(what, options.runs, log, () =>
      onStage(setupOf('flowbus', options), (stage) => run(stage, options)),
    );
    return [result];
  },
};
