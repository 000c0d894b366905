import assert from 'node:assert/strict';
import { PressureState } from '../../../../../shards/base/queues/pressure.js';
import {
  attachBlock,
  TELEMETRY_BYTES,
  type TelemetryBlock,
} from '../../../../../shards/base/telemetry/block.js';
import { SlowWatch } from '../../../../../shards/live/agents/slow-watch.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { Tally } from '../../../../../shards/live/routing/tally.js';

const SECOND = 1000;

interface FakeSession {
  agent: { agentId: string; agentType: string; epoch: number };
  sink: object | null;
  lanes: { bytes: number };
  pressure: {
    state: PressureState;
    held: { size: number; entries(): Iterable<[{ text: string }, Iterable<string>]> };
  };
}

/** A subscriber that holds back each of these publishers on the given topics. */
function subscriber(agentId: string, held: Record<string, string[]>, waiting = 1): FakeSession {
  const entries = Object.entries(held).map(
    ([text, topics]) => [{ text }, topics] as [{ text: string }, string[]],
  );
  return {
    agent: { agentId, agentType: 'agent', epoch: 1 },
    sink: {},
    lanes: { bytes: waiting },
    pressure: { state: PressureState.holding, held: { size: entries.length, entries: () => entries } },
  };
}

const NOBODY = subscriber('', {}).pressure.held;

describe('SlowWatch', () => {
  let block: TelemetryBlock;
  let lines: { agentId: string; holds?: unknown; msg: string }[];
  let exchange: { clock: number; settings: { node: string } };
  let watch: SlowWatch;

  beforeEach(() => {
    block = attachBlock(new ArrayBuffer(TELEMETRY_BYTES));
    lines = [];
    exchange = { clock: 0, settings: { node: 'n' } };
    const warn = (fields: { agentId: string }, msg: string) => lines.push({ ...fields, msg });
    watch = new SlowWatch(exchange as never, block, { warn } as never);
  });

  /** Lets time pass, with four checks a second. */
  function pass(seconds: number, sessions: readonly FakeSession[]): void {
    for (const end = exchange.clock + seconds * SECOND; exchange.clock < end; exchange.clock += SECOND / 4)
      watch.check(sessions as unknown as Session[]);
  }

  const names = () => block.slow.read().map(({ agentId }) => agentId);

  it('names the slow subscriber and its held publishers in the table and the log', () => {
    pass(2, [subscriber('logger', { robot: ['robot.state'] }, 3000), subscriber('quick', {})]);
    const holds = [{ agentId: 'robot', topics: ['robot.state'], moreTopics: 0 }];
    const logger = { agentId: 'logger', node: 'n', state: 'slow', waiting: 3000, holds, moreHeld: 0 };
    assert.deepEqual(block.slow.read(), [logger]);
    const msg = 'a slow subscriber holds back publishers: see flowbus agents';
    assert.deepEqual(lines, [{ agentId: 'logger', waiting: 3000, holds, msg }]);
  });

  it('names each hanging agent once, and one in 10 s', () => {
    const hanging = ['a', 'b'].map((agentId) => {
      const tally = new Tally();
      tally.reported(
        {
          handlers: { running: 1, longest: 30_000, topic: 't', queued: 0 },
          warnAfter: 30_000,
          hangsOnJob: false,
          isWarning: true,
        },
        0,
      );
      return { ...subscriber(agentId, {}), tally, window: {}, liveness: {} } as unknown as Session;
    });
    const namedBy = (seconds: number): string[] => {
      for (; exchange.clock < seconds * SECOND; exchange.clock += SECOND) watch.check([], hanging);
      return lines.map(({ agentId }) => agentId);
    };
    assert.deepEqual([namedBy(10), namedBy(11), namedBy(60)], [['a'], ['a', 'b'], ['a', 'b']]);
  });

  it('names a few publishers and topics, and counts the rest', () => {
    const held = Object.fromEntries(['a', 'b', 'c', 'd', 'e', 'f'].map((name) => [name, ['x', 'y', 'z']]));
    pass(2, [subscriber('logger', { ...held, a: ['x', ''] })]);
    const [{ holds, moreHeld }] = block.slow.read();
    assert.equal(moreHeld, 2);
    assert.deepEqual(holds.slice(0, 2), [
      { agentId: 'a', topics: ['**'], moreTopics: 0 },
      { agentId: 'b', topics: ['x', 'y'], moreTopics: 1 },
    ]);
    assert.equal(holds.length, 4);
  });

  it('ignores a short burst', () => {
    const session = subscriber('burst', { robot: ['a'] });
    pass(1, [session]);
    session.pressure.held = NOBODY;
    pass(20, [session]);
    assert.deepEqual([names(), lines], [[], []]);
  });

  it('keeps listing a subscriber that holds and releases in turns, and logs it once', () => {
    const session = subscriber('logger', { robot: ['a'] });
    const { held } = session.pressure;
    for (let cycle = 0; cycle < 20; cycle++) {
      session.pressure.held = cycle % 2 === 0 ? held : NOBODY;
      pass(3, [session]);
      assert.deepEqual(names(), ['logger']);
    }
    assert.equal(lines.length, 1);
    session.pressure.held = NOBODY;
    pass(12, [session]);
    assert.deepEqual(names(), []);
    session.pressure.held = held;
    pass(12, [session]);
    assert.equal(lines.length, 2);
  });

  it('logs one agent every ten seconds, the worst first', () => {
    const sessions = [1, 2, 3].map((n) => subscriber(`s${n}`, { robot: ['a'] }, n));
    pass(9, sessions);
    assert.deepEqual(
      lines.map(({ agentId }) => agentId),
      ['s3'],
    );
    pass(60, sessions);
    assert.deepEqual(
      lines.map(({ agentId }) => agentId),
      ['s3', 's2', 's1'],
    );
  });

  it('reports a slow subscriber that gets stuck, and forgets one that disconnects', () => {
    const session = subscriber('logger', { robot: ['a'] });
    pass(5, [session]);
    session.pressure = { state: PressureState.shedding, held: NOBODY };
    pass(15, [session]);
    assert.deepEqual(
      lines.map(({ msg }) => msg),
      [
        'a slow subscriber holds back publishers: see flowbus agents',
        'a subscriber is stuck and loses messages: see flowbus agents',
      ],
    );
    assert.equal(block.slow.read()[0].state, 'stuck');
    session.sink = null;
    pass(1, [session]);
    assert.deepEqual(names(), []);
  });

  it('distinguishes a node from an agent of the same name', () => {
    const link = subscriber('b', { robot: ['a'] }, 2);
    link.agent = { agentId: 'b', agentType: 'node', epoch: 0 };
    const agent = subscriber('b', { robot: ['a'] });
    agent.agent.agentType = 'node';
    pass(2, [link, agent]);
    assert.deepEqual(names(), ['node b', 'b']);
  });
});
