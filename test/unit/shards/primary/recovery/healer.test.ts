/** The rules of recovery, with made-up surveys and made-up time. */
import assert from 'node:assert/strict';
import type { Action, RecoveryMode, Subject } from '../../../../../lib/telemetry/recovery.js';
import { NO_ORDERS } from '../../../../../shards/live/control/orders.js';
import type { Members, Sighting, StuckAgent } from '../../../../../shards/live/control/recovery-views.js';
import { ACTIONS, ordersOf } from '../../../../../shards/primary/recovery/actions.js';
import { Commands } from '../../../../../shards/primary/recovery/commands.js';
import { Healer } from '../../../../../shards/primary/recovery/healer.js';
import { NodeWatch } from '../../../../../shards/primary/recovery/node-watch.js';
import { TIME_TO_HELP, TIME_TO_SETTLE } from '../../../../../shards/primary/recovery/progress.js';
import { RecoveryRecord } from '../../../../../shards/primary/recovery/record.js';
import { pageOf } from '../../../../../shards/primary/recovery/record-view.js';

const SECOND = 1000;
const STUCK_AFTER = 30 * SECOND;
const FULL = { subject: { kind: 'node', name: 'a' }, why: 'It is full.', what: '' } as const;
const OCR = { subject: { kind: 'capability', name: 'ocr' }, size: 4 } as const;
const agent = (name: string): Subject => ({ kind: 'agent', name });

/** The acting node of a cluster whose capability `ocr` has four workers. */
class World {
  now = 1_000_000_000;
  mode: RecoveryMode = 'auto';
  isSupervised = true;
  sighting: Sighting = { state: 'present', epoch: 1, count: 1, most: 4 };
  stuck: StuckAgent[] = [];
  readonly record = new RecoveryRecord('a', () => this.now);
  readonly #supervisors = { has: () => this.isSupervised, mostWorkers: () => (this.isSupervised ? 8 : null) };
  readonly #healer = new Healer(this.record, this.#supervisors);
  readonly commands = new Commands(this.record, this.#supervisors);

  hang(agentId: string, facts: Partial<StuckAgent> = {}): void {
    const { epoch } = this.sighting;
    const usual = { trouble: 'task', description: 'hangs', finished: 0, mayBeWorking: false } as const;
    this.stuck.push({ agentId, epoch, stalledFor: STUCK_AFTER - SECOND, crews: [OCR], ...usual, ...facts });
  }

  /** Changes the facts about all stuck agents. */
  update(facts: Partial<StuckAgent>): void {
    this.stuck = this.stuck.map((agent) => ({ ...agent, ...facts }));
  }

  comeBack(): void {
    this.sighting = { ...this.sighting, epoch: this.sighting.epoch + 1, count: 0 };
  }

  /** The agent has finished so much work in its session. */
  finish(count: number): void {
    this.sighting = { ...this.sighting, count };
    this.update({ finished: count });
  }

  /** Runs one round in each second. */
  pass(ms: number): void {
    for (const end = this.now + ms; this.now < end;) {
      this.now += SECOND;
      this.stuck = this.stuck.map((agent) => ({ ...agent, stalledFor: agent.stalledFor + SECOND }));
      const { subjects } = this.#healer;
      const survey = { sightings: subjects.map(() => this.sighting), stuck: this.stuck, unlisted: 0 };
      this.#healer.round(this.mode, subjects, survey, this.now);
    }
  }

  act(subject: Subject, action: Action, duration: number | null = null) {
    return this.commands.act(
      { subject, action, duration, why: 'A test.', by: 'ops' },
      this.sighting,
      this.now,
    );
  }

  get orders() {
    return ordersOf(this.record.open, 'a', this.now);
  }

  get last() {
    return this.record.entries.at(-1)!;
  }

  get steps(): string[] {
    return this.last.steps.map(({ action, state }) => `${action} ${state}`);
  }
}

describe('plans', () => {
  let world: World;
  beforeEach(() => {
    world = new World();
  });

  const blame = (facts: Partial<StuckAgent> = {}): void => {
    world.hang('w1', facts);
    world.pass(STUCK_AFTER + SECOND);
  };

  it('route around a stuck agent, then restart it, and have helped once it finishes work', () => {
    world.hang('w1');
    world.pass(STUCK_AFTER);
    assert.deepEqual(world.record.entries, []);
    world.pass(SECOND);
    assert.deepEqual(world.steps, ['route-around running', 'restart waiting']);
    world.pass(5 * SECOND);
    assert.deepEqual(world.steps, ['route-around done', 'restart running']);
    world.stuck = [];
    world.comeBack();
    world.pass(TIME_TO_SETTLE);
    assert.deepEqual(world.orders.avoided, ['w1']);
    world.pass(SECOND);
    assert.deepEqual([world.last.state, world.orders], ['running', NO_ORDERS]);
    world.finish(1);
    world.pass(SECOND);
    assert.deepEqual([world.last.state, world.orders, world.record.entries.length], ['done', NO_ORDERS, 1]);
  });

  it('claim no cure without finished work, and need an approval if the agent hangs again', () => {
    blame();
    world.pass(SECOND);
    world.stuck = [];
    world.comeBack();
    world.pass(TIME_TO_HELP + SECOND);
    assert.equal(world.last.state, 'lapsed');
    blame();
    world.pass(10 * STUCK_AFTER);
    assert.deepEqual([world.last.state, world.orders], ['proposed', NO_ORDERS]);
    assert.match(world.last.outcome, /last plan did not .* your approval/);
  });

  it('ask for a person if they do not help, and are not repeated for that hang', () => {
    world.isSupervised = false;
    blame();
    world.pass(SECOND);
    assert.deepEqual(world.orders.resets, [{ agentId: 'w1', epoch: 1 }]);
    world.comeBack();
    world.pass(TIME_TO_HELP + SECOND);
    assert.match(world.last.outcome, /did not help .* undone.* needs a person/);
    world.finish(1);
    world.pass(20 * STUCK_AFTER);
    assert.deepEqual([world.record.entries.length, world.orders], [1, NO_ORDERS]);

    world.stuck = [];
    world.pass(2 * STUCK_AFTER);
    blame({ finished: 1 });
    assert.deepEqual(world.orders.avoided, ['w1']);
  });

  it('come again after each cure, and show as a pattern', () => {
    for (let plans = 0; plans < 3; plans++) {
      blame();
      world.pass(SECOND);
      world.stuck = [];
      world.comeBack();
      world.finish(1);
      world.pass(2 * ACTIONS['route-around'].pause);
    }
    const filter = { onlyOpen: false, agent: null, cursor: null, limit: 1 };
    const [{ agentId, failures }] = pageOf(world.record.entries, filter, world.now).patterns;
    assert.deepEqual([agentId, failures], ['w1', 3]);
  });

  it('leave an agent alone while it finishes work', () => {
    world.hang('w1', { trouble: 'handler' });
    for (let count = 1; count < 20; count++) {
      world.pass(STUCK_AFTER - SECOND);
      world.finish(count);
    }
    assert.deepEqual(world.record.entries, []);
    world.pass(11 * STUCK_AFTER);
    assert.deepEqual(world.orders.avoided, ['w1']);
  });

  it('restart the only agent of a mailbox, and do not route around it', () => {
    blame({ crews: [OCR, { subject: { kind: 'mailbox', name: 'group:a:a' }, size: 1 }] });
    world.pass(5 * SECOND);
    assert.deepEqual([world.steps, world.orders], [['restart running'], NO_ORDERS]);
  });

  it('stop routing around an agent that has become the only one', () => {
    blame();
    world.pass(SECOND);
    world.comeBack();
    world.pass(5 * SECOND);
    assert.deepEqual(world.orders.avoided, ['w1']);
    world.update({ crews: [{ ...OCR, size: 1 }] });
    world.pass(SECOND);
    assert.deepEqual(world.orders, NO_ORDERS);
    assert.equal(world.act(agent('w1'), { action: 'route-around' }).state, 'active');
  });

  it('wait for an approval while the agent has a job within its lease', () => {
    blame({ mayBeWorking: true });
    world.pass(10 * STUCK_AFTER);
    assert.deepEqual([world.last.state, world.orders], ['proposed', NO_ORDERS]);
    assert.match(world.last.outcome, /within its lease/);
    world.update({ mayBeWorking: false });
    world.pass(SECOND);
    assert.deepEqual(
      [world.orders.avoided, world.last.outcome, world.record.entries.length],
      [['w1'], '', 1],
    );
  });

  it('are undone when a step exceeds its time limit', () => {
    blame();
    world.pass(ACTIONS.restart.limit + SECOND);
    assert.deepEqual(world.steps, ['route-around done', 'restart failed']);
    assert.deepEqual([world.last.state, world.orders], ['failed', NO_ORDERS]);
  });

  it('blame nobody when most workers become stuck one after the other', () => {
    for (const name of ['w1', 'w2', 'w3']) {
      world.hang(name);
      world.pass(10 * SECOND);
    }
    world.pass(10 * STUCK_AFTER);
    assert.deepEqual(
      world.record.entries.map(({ kind, state, why }) => [kind, state, why]),
      [['outage', 'active', '3 of the 4 agents of capability ocr are stuck at once.']],
    );
    world.stuck = [];
    world.pass(SECOND);
    assert.equal(world.last.state, 'done');
  });

  it('blame half of the workers, but no agent for requests that it leaves unanswered', () => {
    world.hang('w2', { trouble: 'requests' });
    blame();
    assert.deepEqual(world.orders.avoided, ['w1']);
  });

  it('are only proposed by default, and run after an approval', () => {
    world.mode = 'propose';
    blame();
    world.pass(STUCK_AFTER);
    assert.deepEqual(
      [world.last.state, world.orders, world.record.entries.length],
      ['proposed', NO_ORDERS, 1],
    );
    const approved = world.commands.approve(world.last, world.sighting, 'ops', world.now);
    assert.deepEqual([approved.by, world.orders.avoided], ['ops', ['w1']]);
    assert.equal(world.commands.approve(approved, world.sighting, 'other', world.now), approved);
  });

  it('lapse when the trouble ends, and cannot be approved then', () => {
    world.mode = 'propose';
    blame();
    world.stuck = [];
    world.pass(SECOND);
    assert.equal(world.last.state, 'lapsed');
    assert.throws(() => world.commands.approve(world.last, world.sighting, 'ops', world.now), {
      code: 'CANNOT_ACT',
    });
  });

  it('are not proposed again at once after a dismissal', () => {
    world.mode = 'propose';
    blame();
    world.commands.undo(world.last, 'ops', world.now);
    world.pass(ACTIONS['route-around'].pause - SECOND);
    assert.deepEqual([world.last.state, world.record.entries.length], ['dismissed', 1]);
  });

  it('are not made when recovery is off', () => {
    world.mode = 'off';
    blame();
    for (const name of ['w2', 'w3']) world.hang(name);
    world.pass(STUCK_AFTER);
    assert.deepEqual(world.record.entries, []);
  });

  it('never run beside another action on the same agent', () => {
    blame();
    assert.throws(() => world.act(agent('w1'), { action: 'reset' }), {
      code: 'CANNOT_ACT',
      message: /still running/,
    });
    world.act(agent('w2'), { action: 'restart' });
    world.hang('w2');
    world.pass(2 * STUCK_AFTER);
    assert.equal(world.record.entries.length, 2);
  });

  it('drop no live messages on a node that is short of memory', () => {
    world.record.report('memory', [FULL], '');
    world.pass(10 * SECOND);
    assert.deepEqual([world.last.kind, world.orders], ['memory', NO_ORDERS]);
  });
});

describe('the plan for an overloaded node', () => {
  const SHED = ['critical', 'high', 'normal'];
  let world: World;
  let watch: NodeWatch;
  let offered: { all: number; low: number };
  beforeEach(() => {
    world = new World();
    watch = new NodeWatch(world.record, 'a', 10 * SECOND);
    offered = { all: 0, low: 0 };
  });

  /** `normal` and `low` are messages a second. They come in at another shard than the busy one. */
  function load(seconds: number, busy: number, normal: number, low: number): void {
    for (let i = 0; i < seconds; i++) {
      offered = { all: offered.all + normal + low, low: offered.low + low };
      watch.load(
        [
          { busy, offered: { all: 0, low: 0 } },
          { busy: 0, offered },
        ],
        world.now,
        world.now,
      );
      world.pass(SECOND);
    }
  }

  const story = (): string[] => world.record.entries.map(({ kind, state }) => `${kind} ${state}`).sort();

  it('does not begin for short bursts', () => {
    for (let burst = 0; burst < 5; burst++) {
      load(8, 1, 0, 50_000);
      load(2, 0.5, 0, 0);
    }
    assert.deepEqual(story(), []);
  });

  it('sheds a flood of low priorities as long as it is offered, and no longer', () => {
    load(12, 1, 1000, 50_000);
    assert.deepEqual(world.orders.keep, SHED);
    assert.equal(ordersOf(world.record.open, 'b', world.now).keep, null);
    load(600, 0.2, 1000, 50_000);
    assert.deepEqual([story(), world.orders.keep], [['overload done', 'plan active'], SHED]);
    load(11, 0.2, 1000, 500);
    assert.deepEqual([story(), world.orders], [['overload done', 'plan done'], NO_ORDERS]);
  });

  for (const [what, before, normal, low] of [
    ['a small part of the load', 0, 50_000, 5000],
    ['a trickle', 0, 0, 5],
    ['no more than in calm times', 5000, 2000, 5000],
  ] as const) {
    it(`does not begin if low priorities are ${what}`, () => {
      load(20, 0.3, 0, before);
      load(60, 1, normal, low);
      assert.deepEqual(story(), ['overload active']);
    });
  }

  it('is not repeated in an overload that it did not end', () => {
    load(1000, 1, 50_000, 50_000);
    assert.deepEqual([story(), world.orders], [['overload active', 'plan failed'], NO_ORDERS]);
  });
});

describe('the watch over nodes', () => {
  const members = (acting: string, ...states: Members['states']): Members => ({
    acting,
    others: [],
    states,
  });

  it('ends the conditions of a name that no node has any more, and keeps its own', () => {
    const [before, record] = ['old', 'new'].map((node) => new RecoveryRecord(node));
    for (const one of [before, record]) one.report('memory', [FULL], '');
    record.merge(before.entries);
    const watch = new NodeWatch(record, 'new', SECOND);
    const openAt = (now: number): string[] => {
      watch.members(members('new'), now);
      return record.open.map(({ node }) => node);
    };
    assert.deepEqual([openAt(0), openAt(60 * SECOND)], [['new', 'old'], ['new']]);
  });

  it('records the return of a node that acts again at once', () => {
    const record = new RecoveryRecord('b');
    const watch = new NodeWatch(record, 'b', SECOND);
    watch.members(members('a', ['a', 'alive']), 0);
    watch.members(members('b', ['a', 'dead']), 0);
    watch.members(members('a', ['a', 'alive']), 0);
    assert.deepEqual(
      record.entries.map(({ what }) => what),
      ['The cluster has given it up.', 'The cluster has taken it back.'],
    );
  });
});

describe('actions of people', () => {
  let world: World;
  beforeEach(() => {
    world = new World();
  });

  it('are safe to repeat', () => {
    const ids = [1, 2].flatMap(() => [
      world.act(agent('w1'), { action: 'route-around' }).id,
      world.act(agent('w2'), { action: 'restart' }).id,
    ]);
    assert.equal(new Set(ids).size, 2);
  });

  it('cannot restart an agent again before the pause has passed', () => {
    world.act(agent('w1'), { action: 'restart' });
    world.comeBack();
    world.pass(SECOND);
    assert.throws(() => world.commands.undo(world.last, 'ops', world.now), { code: 'CANNOT_UNDO' });
    assert.throws(() => world.act(agent('w1'), { action: 'restart' }), { message: /Try again in 30 s/ });
    world.pass(ACTIONS.restart.pause);
    assert.equal(world.act(agent('w1'), { action: 'restart' }).state, 'running');
  });

  it('end on time without the acting node, and replace an earlier one of their kind', () => {
    const cluster: Subject = { kind: 'cluster', name: '' };
    world.act(cluster, { action: 'emergency', keep: ['critical'] }, 60 * SECOND);
    world.act(cluster, { action: 'emergency', keep: ['critical', 'high'] }, 5 * SECOND);
    assert.deepEqual(world.orders.keep, ['critical', 'high']);
    world.now += 5 * SECOND;
    assert.deepEqual(world.orders, NO_ORDERS);
  });

  it('fail if no workers come, and are refused beyond what supervisors or a node can run', () => {
    const ocr: Subject = { kind: 'capability', name: 'ocr' };
    assert.throws(() => world.act(ocr, { action: 'scale', count: 9 }), { message: /at most 8 workers/ });
    assert.throws(
      () => world.act({ kind: 'node', name: 'a' }, { action: 'scale', count: 5 }),
      /at most 4 shards/,
    );
    world.act(ocr, { action: 'scale', count: 3 });
    assert.deepEqual(world.orders.workers, [{ capability: 'ocr', count: 3 }]);
    world.pass(ACTIONS.scale.limit);
    assert.deepEqual([world.last.state, world.orders], ['failed', NO_ORDERS]);
  });
});
