/** A plan lists the events of a run, and is drawn from a seed. Any subset of its actions is a valid plan. */
import type { BrokerConfig } from '../../lib/config/index.js';
import type { WhenSlow } from '../../lib/wire/control.js';
import type { Priority } from '../../lib/wire/frame.js';
import type { JobKind, Terms } from './clients.js';
import type { LinkSettings } from './links.js';
import { Random } from './random.js';
import { DRAWN, SCENARIOS, type Scenario, type ScenarioName } from './scenarios.js';
import { drawWish, type Wish } from './scripts.js';
import { ALL_VALUES, KEYS, matches, PATTERNS, TOPICS, VALUES, WORK } from './topics.js';

/**
 * Nodes and processes are drawn as numbers below this one, then taken modulo their count. A plan therefore
 * also runs with fewer of them. The number is divisible by 1 to 6, so each is equally likely.
 */
const ANY = 60;

/** The prefetch of a group member, except in scenarios with a crew. */
const PREFETCH = 4;
/** The share of retirements that are cancelled before they end, and the time until then (ms). */
const CANCELLED = 0.25;
const PATIENCE = [10, 10_000] as const;
/** A node that is back has whole copies after about this time (ms). */
const REFILL = 3000;
/** The share of worker deaths in which the whole machine disappears. */
const UNPLUGGED = 0.3;

export interface AgentPlan {
  readonly name: string;
  /** A number below `ANY`. */
  readonly node: number;
  /** The binary protocol through the SDK, the JSON protocol, or event streams, which can only subscribe. */
  readonly speaks: 'frames' | 'json' | 'streams';
  /** Milliseconds that its handlers take for a message. */
  readonly work: number;
  readonly maxInFlight: number;
  /** Its prefetch in a group. Defaults to the SDK's value. */
  readonly prefetch?: number;
  readonly hasMailbox: boolean;
}

/** An agent that is not connected connects first. */
export type AgentAction =
  | { readonly do: 'subscribe'; readonly pattern: string; readonly whenSlow: WhenSlow }
  | { readonly do: 'unsubscribe' }
  | {
      readonly do: 'publish';
      readonly topic: string;
      readonly priority: Priority;
      readonly count: number;
      /** Milliseconds between two messages. */
      readonly pause: number;
      /** Bytes of padding in each message. */
      readonly size: number;
    }
  /** The agent publishes one small critical message. */
  | { readonly do: 'alarm'; readonly topic: string }
  /** The agent sends a request, and the target replies after `delay` ms. */
  | { readonly do: 'ask'; readonly target: number; readonly delay: number; readonly timeout: number }
  /** The agent's next handler hangs for `time` ms. */
  | { readonly do: 'hang'; readonly time: number }
  /** The agent publishes assured messages. Each takes `time` ms, or its worker's usual time if that is 0. */
  | {
      readonly do: 'order';
      readonly topic: string;
      readonly count: number;
      readonly time: number;
      readonly job: JobKind;
      readonly terms: Terms;
    }
  /** The agent sends assured messages to another agent's mailbox. */
  | { readonly do: 'letter'; readonly target: number; readonly count: number; readonly terms: Terms }
  /** The agent joins the group that works on the pattern. */
  | { readonly do: 'work'; readonly pattern: string }
  /** The agent asks for a task, and follows it. */
  | { readonly do: 'task'; readonly wish: Wish }
  /** A worker drains, leaves and starts again. */
  | { readonly do: 'drain' }
  /** The agent's connection breaks. */
  | { readonly do: 'cut' }
  /** The agent's process is killed, or its machine disappears. It restarts after a second. */
  | { readonly do: 'die'; readonly isUnplugged: boolean }
  | { readonly do: 'leave' };

export type Action = { readonly at: number } & (
  | ({ readonly agent: number } & AgentAction)
  | ({ readonly node: number } & NodeAction)
);

const DISK_FAULTS = ['full', 'broken'] as const;
export type DiskFault = (typeof DISK_FAULTS)[number];

/**
 * `cramped`: the disk has no room for new work, but takes writes. `full`: it takes none. `read-only`: flushes fail too.
 * `hung`: no flush ends. `frozen`: a write also stops its shard. `dead-shard`: a shard is killed, and does not start.
 */
const SICKNESSES = ['cramped', 'full', 'read-only', 'hung', 'frozen', 'dead-shard'] as const;
export type Sickness = (typeof SICKNESSES)[number];
/** From shorter than the node's patience to much longer (ms). */
const SICK_TIME = [1000, 40_000] as const;

const DAMAGES = ['bit', 'sector', 'shortened', 'missing', 'snapshot', 'archive'] as const;
export type Damage = (typeof DAMAGES)[number];

export type NodeAction =
  /** Scripts set a retained value `count` times, each on its own connection and on the next node. */
  | { readonly do: 'set'; readonly topic: string; readonly priority: Priority; readonly count: number }
  /** From now on the agents use `1 + active % shards` shards, and are handed over. In a cluster they may spare shard 0. */
  | { readonly do: 'spread'; readonly active: number; readonly sparesFirst: boolean }
  /** The node moves its mailboxes to other nodes. The operator cancels that after `patience` ms, if given. */
  | { readonly do: 'retire'; readonly patience?: number }
  /** A shard's process is killed and replaced. That of shard 0 has the gateway too. */
  | { readonly do: 'crash'; readonly slot: number }
  /** A shard's process is paused for `time` ms. */
  | { readonly do: 'pause'; readonly slot: number; readonly time: number }
  /** The machine loses power, and restarts after `time` ms. */
  | { readonly do: 'fall'; readonly time: number }
  /** Like `fall`, near the node's flush number `flushes` from now. With `isTotal`, all nodes lose power then. */
  | { readonly do: 'blackout'; readonly flushes: number; readonly isTotal: boolean; readonly time: number }
  /** For `time` ms, writes fail (`full`) or flushes fail (`broken`). */
  | { readonly do: 'disk'; readonly fault: DiskFault; readonly time: number }
  /** The node cannot store for `time` ms. See sick.ts. */
  | { readonly do: 'sicken'; readonly kind: Sickness; readonly slot: number; readonly time: number }
  /** Two nodes are partitioned for `time` ms. */
  | { readonly do: 'part'; readonly other: number; readonly time: number }
  /** The node and the `other`, which may be the same, are cut off from all others. */
  | { readonly do: 'isolate'; readonly other: number; readonly time: number }
  /** The same in one direction: the two hear nothing, or nobody hears them. */
  | { readonly do: 'deafen' | 'mute'; readonly other: number; readonly time: number }
  /** The node is killed, and restarts after `time` ms with damaged files. A snapshot is `age` ms older. One node gets all the damage of a run. */
  | { readonly do: 'damage'; readonly kind: Damage; readonly age: number; readonly time: number }
  /** All processes of the node are paused, so its primary sends no excuses. */
  | { readonly do: 'freeze'; readonly time: number }
  /** Like `fall`, but the first such node of a run returns with an empty disk. */
  | { readonly do: 'wipe'; readonly time: number };

export type ActionName = Exclude<Action['do'], 'spread'>;
const SPEAKING: ReadonlySet<ActionName> = new Set(['publish', 'alarm', 'ask', 'order', 'letter', 'work']);

export interface Plan {
  readonly seed: number;
  readonly scenario: ScenarioName;
  readonly nodes: number;
  readonly config: Partial<BrokerConfig>;
  readonly links: LinkSettings;
  readonly agents: readonly AgentPlan[];
  /** Sorted by `at` (ms). */
  readonly actions: readonly Action[];
}

/** Parts of a plan that are fixed. The seed draws all others. */
export interface Choice {
  readonly scenario?: ScenarioName;
  readonly nodes?: number;
  readonly shards?: number;
  readonly fsync?: BrokerConfig['fsync'];
  /** Kinds of actions to leave out. The other actions of the seed stay as they are. */
  readonly without?: readonly ActionName[];
}

export function draw(seed: number, choice: Choice = {}): Plan {
  const scenario = choice.scenario ?? DRAWN[seed % DRAWN.length];
  const shape: Scenario = SCENARIOS[scenario];
  const random = new Random(seed, `plan ${scenario}`);
  const shards = random.integer(...shape.shards);
  const drawn = random.integer(...shape.nodes);
  // Two nodes with copies have no majority while one is down.
  const nodes = 'blackout' in shape.weights && drawn === 2 ? 3 : drawn;
  const config = {
    shards: choice.shards ?? shards,
    backlog: random.pick(shape.backlog) * 1024,
    window: random.pick([128, 256, 1024]) * 1024,
    stallLimit: random.pick(shape.stallLimit),
  };
  const links = {
    capacity: random.pick([256, 4096]) * 1024,
    slowShare: random.pick([0.05, 0.3]),
    slowest: random.magnitude(1, 10),
  };
  const agents = Array.from({ length: random.integer(...shape.agents) }, (_, i) =>
    drawAgent(random, shape, i),
  );
  const pace = random.between(...shape.pace);
  let at = 0;
  const actions = hasCrew(shape) && !hasTasks(shape) ? hire(agents) : [];
  for (let left = random.integer(...shape.actions); left > 0; left--) {
    at += 2 * pace * random.next();
    actions.push(drawAction(random, shape, agents, at));
  }
  const lease = random.pick(shape.lease);
  const plan = {
    seed,
    scenario,
    nodes: choice.nodes ?? nodes,
    config: {
      ...config,
      lease,
      ...(choice.fsync && { fsync: choice.fsync }),
      ...((choice.nodes ?? nodes) > 1 && random.chance(shape.copyShare) && { replicas: 2 }),
    },
    links,
    agents,
    actions,
  };
  const whole = byNeed(withSecondFaults(plan, shape), shape, new Random(seed, 'shards by need'));
  const isKept = (action: Action): boolean => !choice.without?.some((name) => name === action.do);
  return { ...whole, actions: whole.actions.filter(isKept) };
}

/** Two disks that lose data together may lose acked work. So a plan keeps either its wipes or its damage. */
function withSecondFaults(plan: Plan, { secondFaults, outages }: Scenario): Plan {
  if (secondFaults === undefined) return plan;
  const random = new Random(plan.seed, 'second faults');
  const dropped = random.pick(['wipe', 'damage']);
  const firsts = plan.actions.filter((action) => action.do !== dropped);
  const seconds = firsts.flatMap((first): Action[] => {
    if (!('node' in first && 'time' in first)) return [];
    const node = first.node + random.integer(1, plan.nodes - 1);
    const at = first.at + random.between(0, first.time + REFILL);
    const time = random.magnitude(...outages);
    const name = random.pick(secondFaults);
    if (name === 'crash') return [{ at, node, do: name, slot: random.below(ANY) }];
    return [name === 'isolate' ? { at, node, do: name, other: node, time } : { at, node, do: name, time }];
  });
  return { ...plan, actions: [...firsts, ...seconds].sort((a, b) => a.at - b.at) };
}

/** Lets some plans begin with one shard, and change the number of shards around their other actions. */
function byNeed(plan: Plan, shape: Scenario, random: Random): Plan {
  if (!random.chance(shape.byNeedShare)) return plan;
  const loads = new Random(plan.seed, 'load of the mesh');
  const spreads = plan.actions
    .filter(() => random.chance(shape.spreads))
    .map(({ at }) => Math.max(0, at + random.between(-3, 3)))
    .map(
      (at): Action => ({
        at,
        node: random.below(ANY),
        do: 'spread',
        active: random.below(ANY),
        sparesFirst: loads.chance(0.5),
      }),
    );
  const actions = [...plan.actions, ...spreads].sort((a, b) => a.at - b.at);
  return { ...plan, config: { ...plan.config, minShards: 1 }, actions };
}

/**
 * In a scenario with a crew, the slow agents are workers. They join their groups first, and only do jobs.
 */
function hasCrew({ weights }: Scenario): boolean {
  return 'die' in weights;
}

/** In a scenario with tasks, the slow agents work and the others ask. See team.ts. */
export function hasTasks({ weights }: Scenario): boolean {
  return 'task' in weights;
}

function hire(agents: readonly AgentPlan[]): Action[] {
  const workers = [...agents.keys()].filter((i) => agents[i].work > 0);
  return workers.flatMap((agent, i) =>
    WORK.map((pattern, j) => ({ at: (WORK.length * i + j) / 1000, agent, do: 'work', pattern }) as const),
  );
}

function drawAgent(random: Random, shape: Scenario, index: number): AgentPlan {
  // If the scenario has slow agents, the first agent is fast and the second is slow.
  const isSlow = shape.slowShare > 0 && index < 2 ? index === 1 : random.chance(shape.slowShare);
  // The first agent has the SDK, so it can do everything.
  const isStream = random.chance(shape.streamShare) && index > 0;
  const speaks = random.chance(shape.jsonShare) && index > 0 ? 'json' : isStream ? 'streams' : 'frames';
  return {
    name: `agent-${index}`,
    node: random.below(ANY),
    speaks,
    work: isSlow ? random.between(...shape.work) : 0,
    maxInFlight: isSlow ? random.integer(1, 3) : 1024,
    ...(!hasCrew(shape) && { prefetch: PREFETCH }),
    hasMailbox: 'letter' in shape.weights && speaks === 'frames',
  };
}

/** Slow agents do not publish live messages or leave. Event streams can only subscribe. */
function canDo({ speaks, work }: AgentPlan, name: ActionName, isOfCrew: boolean): boolean {
  if (name === 'task') return work === 0;
  if (isOfCrew && name !== 'cut') return work > 0 === (name !== 'order');
  if (name === 'hang' || name === 'drain') return work > 0;
  if (work > 0 && (name === 'publish' || name === 'alarm' || name === 'leave')) return false;
  return speaks !== 'streams' || !SPEAKING.has(name);
}

function drawTerms(random: Random, shape: Scenario): Terms {
  return {
    priority: random.pick(shape.priorities),
    ...(random.chance(shape.keyShare) && { key: random.pick(KEYS) }),
    ...(random.chance(shape.delayShare) && { delay: Math.ceil(random.magnitude(...shape.delays)) }),
  };
}

function drawAction(random: Random, shape: Scenario, agents: readonly AgentPlan[], at: number): Action {
  const name = random.weighted(shape.weights);
  const oneOf = (isFit: (agent: AgentPlan) => boolean): number =>
    random.pick([...agents.keys()].filter((i) => isFit(agents[i])));
  const agent = oneOf((one) => canDo(one, name, hasCrew(shape) && !hasTasks(shape)));
  const node = random.below(ANY);
  const topics = TOPICS.slice(0, shape.topics);
  switch (name) {
    case 'subscribe': {
      const patterns = PATTERNS.filter((pattern) => topics.some((topic) => matches(pattern, topic)));
      const pattern = random.pick(
        'set' in shape.weights ? [random.pick(VALUES), ALL_VALUES, ALL_VALUES] : [...topics, ...patterns],
      );
      return { at, agent, do: name, pattern, whenSlow: random.pick(shape.whenSlow) };
    }
    case 'publish':
      return {
        at,
        agent,
        do: name,
        count: random.integer(...shape.count),
        priority: random.pick(shape.priorities),
        topic: random.pick(topics),
        pause: random.between(...shape.pause),
        size: random.integer(...shape.size),
      };
    case 'alarm':
      return { at, agent, do: name, topic: random.pick(topics) };
    case 'ask': {
      const timeout = Math.ceil(random.magnitude(10, 2000));
      const target = oneOf((one) => canDo(one, name, false));
      return { at, agent, do: name, target, delay: random.between(...shape.answers), timeout };
    }
    case 'hang':
      return { at, agent, do: name, time: random.between(...shape.hangs) };
    case 'order':
      return {
        at,
        agent,
        do: name,
        topic: random.pick(WORK),
        count: random.integer(...shape.count),
        time: shape.times === null ? 0 : random.magnitude(...shape.times),
        job: random.weighted(shape.jobs),
        terms: drawTerms(random, shape),
      };
    case 'letter': {
      const target = oneOf(({ hasMailbox }) => hasMailbox);
      const count = random.integer(...shape.count);
      return { at, agent, do: name, target, count, terms: drawTerms(random, shape) };
    }
    case 'work':
      return { at, agent, do: name, pattern: random.pick(WORK) };
    case 'task':
      return { at, agent, do: name, wish: drawWish(random, shape.priorities, shape.isDurable) };
    case 'die':
      return { at, agent, do: name, isUnplugged: random.chance(UNPLUGGED) };
    case 'unsubscribe':
    case 'cut':
    case 'drain':
    case 'leave':
      return { at, agent, do: name };
    case 'set': {
      const topic = random.pick(VALUES);
      return {
        at,
        node,
        do: name,
        topic,
        priority: random.pick(shape.priorities),
        count: random.integer(1, 3),
      };
    }
    case 'retire':
      return {
        at,
        node,
        do: name,
        ...(random.chance(CANCELLED) && { patience: random.magnitude(...PATIENCE) }),
      };
    case 'crash':
      return { at, node, do: name, slot: random.below(ANY) };
    case 'pause':
      return { at, node, do: name, slot: random.below(ANY), time: random.magnitude(...shape.pauses) };
    case 'fall':
    case 'freeze':
    case 'wipe':
      return { at, node, do: name, time: random.magnitude(...shape.outages) };
    case 'damage': {
      // After most of these restarts, no copy has taken over yet.
      const time = random.magnitude(100, 8000);
      return { at, node, do: name, kind: random.pick(DAMAGES), age: random.magnitude(500, 20_000), time };
    }
    case 'blackout': {
      const time = random.magnitude(...shape.outages);
      return { at, node, do: name, flushes: random.integer(1, 8), isTotal: random.chance(0.5), time };
    }
    case 'disk': {
      const fault = random.pick(DISK_FAULTS);
      return { at, node, do: name, fault, time: random.magnitude(...shape.outages) };
    }
    case 'sicken': {
      const kind = random.pick(SICKNESSES);
      return { at, node, do: name, kind, slot: random.below(ANY), time: random.between(...SICK_TIME) };
    }
    case 'part':
    case 'isolate':
    case 'deafen':
    case 'mute':
      return { at, node, do: name, other: random.below(ANY), time: random.magnitude(...shape.outages) };
  }
}
