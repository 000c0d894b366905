/** The model of priorities: critical messages overtake a backlog, and background messages get their share. */
import type { Priority } from '../../lib/wire/frame.js';
import type { AgentModel } from './presence.js';
import type { Judge, Order } from './work.js';
import type { World } from './world.js';

/** The longest time that a message needs to reach its receiver, a handover included (ms). */
const TRAVEL = 100;
/** After a fault has ended, the bus may need this long to catch up (ms). */
const RECOVERY = 15_000;

/** The deliveries of a round, with the default `laneWeights`: in all, and for the two lanes with a promise. */
const ROUND = 31;
const WEIGHTS = { critical: 16, background: 1 };
const FINDINGS = { critical: 'critical-waits', background: 'background-starves' } as const;

/** An agent has started on a message. */
interface Start {
  readonly at: number;
  readonly priority: Priority;
}

export class Priorities {
  /** For each agent, by message number. Live messages and the agent's mailbox have separate backlogs. */
  readonly #live = new Map<AgentModel, Map<number, Start>>();
  readonly #letters = new Map<AgentModel, Map<number, Start>>();
  readonly #world: World;
  readonly #judge: Judge;
  /** A message sent before this time (ms) may have been held up by a fault, and not by a backlog. */
  #calmFrom = Number.NEGATIVE_INFINITY;

  constructor(world: World, judge: Judge) {
    this.#world = world;
    this.#judge = judge;
  }

  /** A process, a connection, a disk or a link fails for `time` ms. */
  onFault(time: number): void {
    this.#calmFrom = Math.max(this.#calmFrom, this.#world.now + time + RECOVERY);
  }

  /** A handler starts on a live message, which has been on its way since `sentAt`. */
  onMessage(by: AgentModel, id: number, priority: Priority, sentAt: number): void {
    const starts = startsOf(this.#live, by);
    // Several subscriptions may match the message.
    if (starts.has(id)) return;
    if (priority === 'critical') this.#check(`${by.name} got #${id}`, priority, sentAt, starts);
    starts.set(id, { at: this.#world.now, priority });
  }

  /** A handler starts on a message from its agent's own mailbox, which has no other consumer. */
  onLetter(by: AgentModel, { id, priority, key, delay, storedAt }: Order): void {
    const starts = startsOf(this.#letters, by);
    if (starts.has(id)) return;
    const waitsOnlyForItsLane = key === undefined && delay === undefined;
    // A fast agent gets many deliveries at once, and starts the most urgent first. A slow one starts them in order.
    const isJudged = priority === 'critical' || (priority === 'background' && by.work > 0);
    if (waitsOnlyForItsLane && isJudged)
      this.#check(`${by.name} got order ${id}`, priority, storedAt, starts);
    starts.set(id, { at: this.#world.now, priority });
  }

  /** In each round that a message waits for its own lane, the other lanes may use their weights once. */
  #check(what: string, lane: keyof typeof WEIGHTS, sentAt: number, starts: Map<number, Start>): void {
    const waited = this.#world.now - sentAt;
    if (sentAt < this.#calmFrom || waited < TRAVEL) return;
    const meanwhile = [...starts.values()].filter(({ at }) => at > sentAt + TRAVEL);
    const own = meanwhile.filter(({ priority }) => priority === lane).length;
    const others = meanwhile.length - own;
    // The message may have arrived when its lane had used up the present round.
    // A background message also waits for the rest of its own round, in which it comes last.
    const rounds = 1 + Math.ceil(own / WEIGHTS[lane]) + Number(lane === 'background');
    if (others > rounds * (ROUND - WEIGHTS[lane]))
      this.#judge.found(
        FINDINGS[lane],
        `${what} after ${waited.toFixed(0)} ms. Meanwhile it started ${own} ${lane} messages, and ${others} others`,
      );
  }
}

function startsOf(all: Map<AgentModel, Map<number, Start>>, agent: AgentModel): Map<number, Start> {
  if (!all.has(agent)) all.set(agent, new Map());
  return all.get(agent)!;
}
