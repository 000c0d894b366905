/** Each scenario sets the frequency of actions, and the ranges from which a seed draws everything else. */
import { WHEN_SLOW, type WhenSlow } from '../../lib/wire/control.js';
import { LANES, type Priority } from '../../lib/wire/frame.js';
import type { JobKind } from './clients.js';
import type { ActionName } from './plan.js';
import { TOPICS } from './topics.js';

type Range = readonly [least: number, most: number];

/** The ranges from which a seed draws. Times are in ms. */
export interface Scenario {
  readonly nodes: Range;
  /** Shards per node. */
  readonly shards: Range;
  /** The share of runs whose shards start by need, and how often their number changes for each other action. */
  readonly byNeedShare: number;
  readonly spreads: number;
  /** One of these follows each fault of a node. None of them loses data. */
  readonly secondFaults?: readonly ('fall' | 'isolate' | 'freeze' | 'crash')[];
  readonly agents: Range;
  readonly actions: Range;
  /** The average time between two actions. */
  readonly pace: Range;
  /** The relative frequency of each action. */
  readonly weights: Partial<Record<ActionName, number>>;
  /** Shares of the agents that speak JSON, that only listen to event streams, and that are slow. */
  readonly jsonShare: number;
  readonly streamShare: number;
  readonly slowShare: number;
  /** How long the handlers of a slow agent take for a message. */
  readonly work: Range;
  /** The length of a burst, the time between its messages, and their size in bytes. */
  readonly count: Range;
  readonly pause: Range;
  readonly size: Range;
  /** How long a job takes (null for its worker's usual time), and the frequency of each kind of job. */
  readonly times: Range | null;
  readonly jobs: Partial<Record<JobKind, number>>;
  /** Shares of the assured messages that have a key, and that have a delay. */
  readonly keyShare: number;
  readonly delayShare: number;
  readonly delays: Range;
  /** The share of clusters with `replicas: 2`. */
  readonly copyShare: number;
  /** Whether the handlers of tasks are durable. */
  readonly isDurable: boolean;
  /** Values for the broker's `lease` setting. */
  readonly lease: readonly number[];
  /** How long agents take to reply to a request. */
  readonly answers: Range;
  /** How long a handler hangs. */
  readonly hangs: Range;
  /** How long a shard is paused. After two seconds the others go on without it, and agents miss messages. */
  readonly pauses: Range;
  /** How long a restarted shard reads its journal, or null for no time. */
  readonly recoveries: Range | null;
  /** How long a node or a disk is down, or a partition lasts. */
  readonly outages: Range;
  readonly priorities: readonly Priority[];
  readonly whenSlow: readonly WhenSlow[];
  /** How many topics agents use. */
  readonly topics: number;
  /** Settings of the broker: `backlog` in KiB, `stallLimit` in ms. */
  readonly backlog: readonly number[];
  readonly stallLimit: readonly number[];
}

const CALM: Scenario = {
  nodes: [1, 1],
  shards: [1, 5],
  byNeedShare: 0.5,
  spreads: 0.15,
  agents: [4, 12],
  actions: [50, 300],
  pace: [1, 5],
  weights: { subscribe: 2, unsubscribe: 1, publish: 10, leave: 0.5 },
  jsonShare: 0.2,
  streamShare: 0.1,
  slowShare: 0,
  work: [1, 20],
  count: [1, 6],
  pause: [0, 3],
  size: [0, 100],
  times: null,
  jobs: { waits: 1 },
  keyShare: 0.3,
  delayShare: 0.2,
  delays: [10, 10_000],
  copyShare: 0,
  isDurable: false,
  lease: [300_000],
  answers: [0, 5],
  hangs: [0, 0],
  pauses: [10, 1500],
  recoveries: null,
  outages: [10, 15_000],
  priorities: ['normal'],
  whenSlow: ['hold'],
  topics: TOPICS.length,
  backlog: [128, 512, 4096],
  stallLimit: [1000, 2000, 5000],
};

/** Workers do jobs of up to three minutes, while processes, connections, machines and nodes fail. */
const JOBS: Scenario = {
  ...CALM,
  nodes: [1, 3],
  shards: [1, 4],
  actions: [20, 100],
  pace: [500, 5000],
  weights: { order: 20, die: 1, cut: 2, crash: 0.5, fall: 0.1 },
  jsonShare: 0,
  streamShare: 0,
  slowShare: 0.8,
  times: [10, 180_000],
  jobs: { waits: 10, blocks: 2, renews: 2, fails: 0.3, kills: 0.1 },
  keyShare: 0.1,
  lease: [60_000, 300_000],
  priorities: LANES,
  stallLimit: [5000],
};

/** Askers follow tasks, and workers write, ask back and delegate, while everything around them fails. */
const TASKS: Scenario = {
  ...JOBS,
  shards: [1, 2],
  agents: [4, 7],
  actions: [25, 50],
  pace: [100, 1500],
  weights: { task: 20, die: 1, cut: 1.5, crash: 3, fall: 1.5, disk: 1.5, part: 0.7, retire: 1.5 },
  slowShare: 0.6,
  outages: [100, 30_000],
  copyShare: 0.6,
  lease: [60_000],
};

export const SCENARIOS = {
  /** Agents connect, subscribe, publish and leave. */
  talk: CALM,
  /** Agents publish in all lanes. */
  lanes: { ...CALM, priorities: LANES },
  /** Scripts set values over HTTP. */
  values: {
    ...CALM,
    priorities: LANES,
    nodes: [1, 3],
    shards: [2, 4],
    byNeedShare: 0.7,
    spreads: 0.4,
    weights: { subscribe: 3, set: 10, leave: 0.3 },
    actions: [100, 150],
    pace: [3, 8],
  },
  /** Agents publish long bursts and leave, while slow subscribers are still behind. */
  visits: {
    ...CALM,
    shards: [1, 3],
    actions: [20, 60],
    pace: [500, 3000],
    weights: { subscribe: 4, publish: 6, leave: 5 },
    jsonShare: 0,
    slowShare: 0.3,
    work: [10, 40],
    count: [300, 1000],
    pause: [0, 0],
    size: [10, 600],
    // The whole burst fits into the broker's backlog, so its publisher can leave.
    backlog: [4096],
    stallLimit: [10_000],
  },
  /** Agents send each other requests, and some replies come late. */
  questions: {
    ...CALM,
    actions: [30, 100],
    pace: [100, 1500],
    weights: { ask: 10, leave: 4, publish: 1, subscribe: 1 },
    jsonShare: 0.6,
    answers: [1, 20_000],
  },
  /** Connections break. */
  breaks: { ...CALM, weights: { ...CALM.weights, cut: 1 }, pace: [1, 50] },
  /** Shards are paused. */
  pauses: { ...CALM, weights: { ...CALM.weights, pause: 0.5 }, pace: [1, 50] },
  /** Shards are killed. */
  crashes: { ...CALM, weights: { ...CALM.weights, cut: 1, crash: 0.5 }, pace: [10, 100] },
  /** Agents exchange messages across nodes. */
  cluster: {
    ...CALM,
    nodes: [2, 3],
    shards: [1, 3],
    weights: { ...CALM.weights, ask: 2 },
    priorities: LANES,
  },
  /** Agents exchange messages across nodes while links, nodes and single processes fail. */
  outages: {
    ...CALM,
    nodes: [2, 3],
    shards: [1, 3],
    weights: { ...CALM.weights, part: 0.3, fall: 0.2, crash: 0.3 },
    pace: [10, 200],
  },
  /** Groups share assured messages, while everything around them fails. */
  work: {
    ...CALM,
    nodes: [1, 3],
    weights: { work: 2, order: 10, letter: 5, leave: 1, cut: 1, crash: 0.5, disk: 0.3, part: 0.2, fall: 0.1 },
    pace: [5, 50],
    priorities: LANES,
    slowShare: 0.5,
  },
  /** Groups share assured messages, while disks fail and machines lose their power. */
  disks: {
    ...CALM,
    nodes: [1, 2],
    shards: [1, 2],
    weights: { work: 2, order: 10, crash: 0.3, disk: 0.7, fall: 0.7 },
    pace: [20, 100],
    outages: [10, 2000],
    // Delayed messages are still in their mailboxes when the power fails.
    delayShare: 0.5,
    delays: [1000, 20_000],
  },
  jobs: JOBS,
  /** Like `jobs`, with at least 40 workers and 2,000 jobs, on two nodes of four shards. */
  crew: {
    ...JOBS,
    nodes: [2, 2],
    shards: [4, 4],
    agents: [56, 56],
    actions: [760, 760],
    pace: [1000, 1000],
    // The lease is longer than any job, so every healthy job must get done.
    lease: [300_000],
    // With so many jobs, the queue of each key would take an hour.
    keyShare: 0,
  },
  tasks: TASKS,
  /** The same with asks and results that travel in parts. */
  payloads: TASKS,
  /** The same with durable handlers, which store steps, sleep and leave their workers. Workers also drain. */
  durable: { ...TASKS, isDurable: true, weights: { ...TASKS.weights, die: 2, drain: 2 } },
  /** Durable tasks with `tenantConcurrency`. It has no partitions, in which each side would have the whole limit. */
  tenants: {
    ...TASKS,
    isDurable: true,
    agents: [3, 4],
    pace: [50, 700],
    weights: { ...TASKS.weights, part: 0, drain: 1 },
  },
  /** Durable tasks on sticky workers of two hosts. It has no partitions, in which each side could choose a host. */
  sticky: {
    ...TASKS,
    isDurable: true,
    agents: [5, 7],
    weights: { ...TASKS.weights, part: 0, die: 2, drain: 2 },
  },
  /** Tasks with copies, while nodes are cut off, paused or down. Half of the outages end before the node is called dead. */
  partitions: {
    ...TASKS,
    nodes: [3, 5],
    actions: [20, 35],
    pace: [500, 3000],
    weights: {
      task: 20,
      isolate: 2,
      part: 1.5,
      deafen: 0.7,
      mute: 0.7,
      freeze: 1,
      fall: 1,
      wipe: 0.5,
      crash: 1.5,
      disk: 0.5,
      retire: 0.5,
      die: 0.3,
    },
    outages: [2000, 30_000],
    copyShare: 1,
  },
  /** Tasks with copies on several shards, which start by need, die and stall. Some stalls outlast their excuses. */
  stalls: {
    ...TASKS,
    nodes: [3, 3],
    shards: [2, 4],
    byNeedShare: 0.7,
    spreads: 0.4,
    actions: [25, 40],
    pace: [300, 2000],
    weights: { task: 20, crash: 6, pause: 4, fall: 1, isolate: 0.5, retire: 1, die: 0.3 },
    pauses: [1000, 10_000],
    recoveries: [10, 10_000],
    outages: [2000, 15_000],
    copyShare: 1,
  },
  /** Agents make new mailboxes and copies, while shards stall, die, and take long to read their journals. */
  homes: {
    ...CALM,
    // Of two nodes, each must keep the copies of the other, also after a long absence.
    nodes: [2, 2],
    shards: [2, 3],
    agents: [12, 16],
    actions: [40, 60],
    pace: [50, 1000],
    weights: { work: 4, order: 2, letter: 6, leave: 1, pause: 0.5, crash: 1.5, fall: 1 },
    jsonShare: 0,
    streamShare: 0,
    count: [1, 2],
    delayShare: 0,
    pauses: [1000, 9500],
    outages: [100, 3000],
    recoveries: [1000, 15_000],
    copyShare: 1,
  },
  /** Tasks whose model calls share named budgets. */
  budgets: {
    ...TASKS,
    nodes: [3, 3],
    actions: [30, 45],
    pace: [200, 1500],
    weights: { task: 20, isolate: 1, freeze: 0.5, fall: 1.5, crash: 3, disk: 0.5, retire: 0.5, die: 1 },
    outages: [2000, 15_000],
    copyShare: 1,
  },
  /** Durable tasks that add to counters in shared states. */
  state: {
    ...TASKS,
    isDurable: true,
    nodes: [3, 3],
    agents: [2, 3],
    actions: [30, 45],
    pace: [20, 600],
    weights: {
      task: 20,
      isolate: 1,
      freeze: 0.5,
      fall: 1.5,
      crash: 3,
      disk: 0.5,
      retire: 0.5,
      die: 3,
      drain: 1,
      cut: 2,
    },
    outages: [2000, 15_000],
    copyShare: 1,
  },
  /** Tasks with copies, while nodes cannot store. In slow runs a sickness often comes alone, and must end in a takeover. */
  sick: {
    ...TASKS,
    nodes: [3, 5],
    actions: [20, 35],
    pace: [500, 6000],
    weights: { task: 20, sicken: 4, isolate: 0.6, part: 0.5, freeze: 0.3, fall: 0.6, crash: 1, die: 0.3 },
    outages: [2000, 30_000],
    copyShare: 1,
  },
  /** The same, while one node returns with damaged journals, or from an older snapshot. */
  damage: {
    ...TASKS,
    nodes: [3, 4],
    actions: [20, 35],
    pace: [300, 2000],
    weights: { task: 20, damage: 4, isolate: 0.7, part: 0.7, freeze: 0.3, fall: 0.7, crash: 1, die: 0.3 },
    outages: [2000, 20_000],
    copyShare: 1,
  },
  /** Each fault of a node is followed by one of another node, before the copies are whole again. */
  'second-faults': {
    ...TASKS,
    nodes: [3, 5],
    actions: [20, 30],
    pace: [500, 2500],
    weights: { task: 20, wipe: 2, damage: 2, fall: 1, isolate: 0.5, die: 0.3 },
    secondFaults: ['fall', 'fall', 'isolate', 'freeze', 'crash'],
    outages: [2000, 15_000],
    copyShare: 1,
  },
  /** Durable tasks on one node or on three, while the power fails around their flushes. */
  power: {
    ...TASKS,
    isDurable: true,
    nodes: [1, 2],
    actions: [20, 35],
    weights: { task: 20, blackout: 5, die: 0.3 },
    outages: [100, 8000],
    copyShare: 1,
  },
  /** The same with jobs, which their workers may still have when the power is back. */
  'power-jobs': {
    ...JOBS,
    nodes: [1, 2],
    shards: [1, 2],
    actions: [20, 40],
    pace: [50, 1000],
    weights: { order: 20, blackout: 4, die: 0.3 },
    times: [10, 10_000],
    jobs: { waits: 10, renews: 1, fails: 0.5 },
    outages: [100, 3000],
    copyShare: 1,
  },
  /** Nodes retire one after another, while workers are busy with jobs that mostly have keys. */
  retirements: {
    ...JOBS,
    nodes: [2, 3],
    shards: [1, 2],
    agents: [10, 14],
    actions: [30, 40],
    pace: [1000, 3000],
    weights: { order: 10, retire: 5, die: 0.3, cut: 0.5, crash: 0.2 },
    jsonShare: 0.15,
    count: [1, 3],
    times: [4000, 20_000],
    jobs: { waits: 10, renews: 2, fails: 0.3 },
    keyShare: 0.6,
    priorities: ['normal', 'normal', 'high'],
  },
  /** Agents fill each other's mailboxes in all lanes, faster than slow agents can read them. */
  letters: {
    ...CALM,
    nodes: [1, 2],
    shards: [1, 2],
    agents: [3, 4],
    actions: [30, 40],
    pace: [20, 100],
    weights: { letter: 10, leave: 0.5 },
    slowShare: 1,
    work: [20, 100],
    count: [1, 30],
    jsonShare: 0,
    streamShare: 0,
    priorities: LANES,
  },
  /** Critical messages must overtake the backlogs of slow subscribers, which move from shard to shard. */
  alarms: {
    ...CALM,
    nodes: [1, 1],
    shards: [3, 4],
    byNeedShare: 1,
    spreads: 0.4,
    agents: [8, 12],
    actions: [60, 70],
    pace: [300, 600],
    weights: { subscribe: 5, publish: 3, alarm: 5 },
    jsonShare: 0.1,
    streamShare: 0,
    slowShare: 0.7,
    work: [150, 400],
    count: [15, 35],
    pause: [0, 0],
    size: [2000, 4000],
    priorities: ['high', 'normal', 'normal', 'low', 'background'],
    topics: 1,
    backlog: [4096],
  },
  /** Slow subscribers, some of which skip messages instead of slowing their publishers. */
  skips: {
    ...CALM,
    nodes: [1, 2],
    shards: [1, 3],
    agents: [3, 6],
    actions: [15, 40],
    pace: [50, 500],
    weights: { subscribe: 5, unsubscribe: 1, publish: 5, hang: 0.5 },
    slowShare: 0.5,
    work: [1, 10],
    count: [1, 1000],
    pause: [0, 1],
    size: [10, 1000],
    hangs: [200, 3000],
    whenSlow: WHEN_SLOW,
  },
  /** Subscribers hang, and their publishers go on. */
  hangs: {
    ...CALM,
    nodes: [1, 2],
    shards: [1, 2],
    agents: [2, 3],
    actions: [5, 12],
    pace: [200, 1500],
    weights: { subscribe: 4, publish: 4, hang: 4 },
    jsonShare: 0,
    slowShare: 0.5,
    work: [2, 6],
    count: [1000, 10_000],
    // Publishers are a little faster than slow subscribers, and go on for some seconds.
    pause: [0.5, 2],
    size: [500, 2000],
    hangs: [200, 5000],
    topics: 1,
    stallLimit: [1000],
  },
} satisfies Record<string, Scenario>;

export type ScenarioName = keyof typeof SCENARIOS;
export const SCENARIO_NAMES = Object.keys(SCENARIOS) as ScenarioName[];
/** The scenarios that a seed may draw. The others are left out because their runs take seconds. */
export const DRAWN = SCENARIO_NAMES.filter(
  (name) =>
    ![
      'crew',
      'tasks',
      'payloads',
      'durable',
      'budgets',
      'state',
      'tenants',
      'sticky',
      'partitions',
      'stalls',
      'homes',
      'sick',
      'damage',
      'second-faults',
      'power',
      'power-jobs',
    ].includes(name),
);

/** The kinds of actions that some scenario draws. */
export const ACTION_NAMES = [
  ...new Set(Object.values(SCENARIOS).flatMap(({ weights }) => Object.keys(weights) as ActionName[])),
];
