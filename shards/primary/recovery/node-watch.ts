/** Writes to the record what happens to nodes: a node that is lost or back, and this node's overload. */
import type { NodeState } from '../../../lib/mesh.js';
import { showDuration, showPercent } from '../../../lib/telemetry/format.js';
import { type Finding, isCondition, isSameSubject, type Subject } from '../../../lib/telemetry/recovery.js';
import type { Members } from '../../live/control/recovery-views.js';
import type { Offered } from '../../serving/admin/emergency.js';
import { inForce } from './actions.js';
import { LowLoad } from './low-load.js';
import { ended } from './progress.js';
import type { RecoveryRecord } from './record.js';

/** A shard is overloaded while it works this fraction of the time. The overload ends below the second fraction. */
const OVERLOADED = 0.9;
const RELIEVED = 0.7;
/** A node that has just started may need this long (ms) to learn of the others. */
const TIME_TO_JOIN = 60_000;

export interface ShardLoad {
  /** The fraction of the last second that the shard has worked. */
  readonly busy: number;
  readonly offered: Offered;
}

export class NodeWatch {
  readonly #record: RecoveryRecord;
  readonly #node: string;
  readonly #overloadTime: number;
  readonly #lowLoad: LowLoad;
  /** The last clear state of each node. */
  #states = new Map<string, NodeState>();
  #startedAt: number | null = null;
  #wasActing = false;
  #isOverloaded = false;
  /** When the load last agreed with `#isOverloaded` (monotonic ms). */
  #agreedAt: number | null = null;

  /** An overload begins and ends when the load has been high or low for `overloadTime` ms. */
  constructor(record: RecoveryRecord, node: string, overloadTime: number) {
    this.#record = record;
    this.#node = node;
    this.#overloadTime = overloadTime;
    this.#lowLoad = new LowLoad(overloadTime);
  }

  /** Every node follows the states, because the next acting node must report the loss of the last one. */
  members({ acting, states }: Members, now: number): void {
    const before = this.#states;
    const isClear = (state: NodeState): boolean => state !== 'suspect' && state !== 'joining';
    this.#states = new Map(
      states.map(([node, state]) => [node, isClear(state) ? state : (before.get(node) ?? state)]),
    );
    this.#startedAt ??= now;
    // A node that comes back may act at once. Only its predecessor knows that it was lost.
    const isReporting = this.#wasActing || acting === this.#node;
    this.#wasActing = acting === this.#node;
    if (!isReporting) return;
    for (const [name, state] of this.#states) {
      const change = changeOf(before.get(name), state);
      if (change !== null) this.#record.note({ kind: 'node', subject: { kind: 'node', name }, ...change });
    }
    // The record outlasts the names of nodes.
    const ofUnknown = now - this.#startedAt < TIME_TO_JOIN ? 'joining' : 'left';
    for (const entry of this.#record.open) {
      const state = entry.node === this.#node ? 'alive' : (this.#states.get(entry.node) ?? ofUnknown);
      if (isCondition(entry) && (state === 'dead' || state === 'left'))
        this.#record.change(entry, ended('done', `Node ${entry.node} is gone, and watches it no more.`, now));
    }
  }

  /** `clock` is monotonic. */
  load(shards: readonly ShardLoad[], clock: number, now: number): void {
    const busy = Math.max(0, ...shards.map(({ busy }) => busy));
    this.#followLowLoad(shards, { clock, isCalm: busy < RELIEVED }, now);
    const isHigh = busy >= (this.#isOverloaded ? RELIEVED : OVERLOADED);
    if (isHigh === this.#isOverloaded || this.#agreedAt === null) this.#agreedAt = clock;
    else if (clock - this.#agreedAt >= this.#overloadTime) {
      this.#isOverloaded = isHigh;
      this.#agreedAt = clock;
    }
    const overload = {
      subject: this.#subject,
      isSheddable: this.#lowLoad.isSheddable,
      why: `A shard of ${this.#node} has been over ${showPercent(OVERLOADED)} busy for ${showDuration(this.#overloadTime)}.`,
      what: 'Its publishers must wait. "flowbus top" shows who sends the most. Slow them down, or add a node.',
    };
    this.#record.report('overload', this.#isOverloaded ? [overload] : [], 'The load has fallen.');
  }

  get #subject(): Subject {
    return { kind: 'node', name: this.#node };
  }

  /** Ends the emergency mode that a plan has started, once its flood is over. */
  #followLowLoad(
    shards: readonly ShardLoad[],
    moment: { clock: number; isCalm: boolean },
    now: number,
  ): void {
    const plan = inForce(this.#record.open, 'emergency', now).find(
      ({ entry }) => entry.kind === 'plan' && isSameSubject(entry.subject, this.#subject),
    );
    const sum = (count: keyof Offered): number =>
      shards.reduce((total, { offered }) => total + offered[count], 0);
    this.#lowLoad.add({ all: sum('all'), low: sum('low'), ...moment }, plan !== undefined);
    if (plan === undefined || !this.#lowLoad.hasEnded) return;
    this.#record.change(
      plan.entry,
      ended('done', 'The flood has ended, and all priorities pass again.', now),
    );
  }
}

function changeOf(before: NodeState | undefined, state: NodeState): Pick<Finding, 'why' | 'what'> | null {
  if (before === 'alive' && state === 'dead')
    return { why: 'The node does not answer any more.', what: 'The cluster has given it up.' };
  if (before === 'dead' && state === 'alive')
    return { why: 'The node answers again.', what: 'The cluster has taken it back.' };
  return null;
}
