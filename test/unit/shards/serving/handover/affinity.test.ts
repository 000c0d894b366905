import assert from 'node:assert/strict';
import { atOnce, type Strides } from '../../../../../shards/base/queues/chores.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { Affinity, BUSY_RATE, ROUND_TIME, ROUNDS } from '../../../../../shards/serving/handover/affinity.js';

const HERE = 0;

describe('Affinity', () => {
  let sessions: Map<string, Session>;
  let affinity: Affinity;
  /** The nodes that the rounds have found for their agents. */
  let far: string[];
  const invitations = {
    *send(found: ReadonlyMap<Session, string>): Strides {
      far.push(...found.values());
      yield;
    },
  };
  let agent: Session;
  let now: number;

  function open(agentId: string): Session {
    const session = { agent: { agentId }, tally: { sent: 0 }, window: { delivered: 0 }, ended: false };
    sessions.set(agentId, session as Session);
    return session as Session;
  }

  beforeEach(() => {
    sessions = new Map();
    affinity = new Affinity(HERE, 4, { settled: (agentId) => sessions.get(agentId) ?? null }, invitations);
    far = [];
    agent = open('agent');
    now = 0;
  });

  function call(slot: number | string, times: number, agentId = 'agent'): void {
    for (let i = 0; i < times; i++) affinity.called(agentId, slot);
  }

  function rounds(count: number, work: () => void): void {
    for (let i = 0; i < count; i++) {
      work();
      now += ROUND_TIME;
      atOnce(affinity.judge(now));
    }
  }

  /** The agent's tie, and whether its shard asks to move it. */
  const state = (): [number | null, boolean] => [affinity.tieOf(agent), affinity.unsettled.has(agent)];

  it('ties an agent to the shard that gets most of its calls, but not for a short burst', () => {
    const work = (): void => {
      call(1, 100);
      call(2, 900);
      agent.tally.sent += 100;
    };
    rounds(ROUNDS.gain - 1, work);
    assert.deepEqual(state(), [null, false]);
    rounds(1, work);
    assert.deepEqual(state(), [2, true]);
  });

  it('finds the node that gets most calls of a busy agent, but not for a short burst', () => {
    const work = (): void => {
      call(1, 10);
      call('other', 90);
    };
    rounds(ROUNDS.gain - 1, work);
    assert.deepEqual(far, []);
    rounds(1, work);
    assert.deepEqual(far, ['other']);
    rounds(3, () => {});
    assert.deepEqual(far, ['other']);
  });

  let cycles = 0;
  const STAYS: Record<string, () => void> = {
    'calls slowly': () => call('other', (BUSY_RATE * ROUND_TIME) / 1000 - 1),
    'calls two nodes alike': () => {
      call('other', 60);
      call('third', 40);
    },
    'calls two nodes in turn': () => call(cycles++ % 4 < 2 ? 'other' : 'third', 100),
    'also publishes': () => {
      call('other', 1000);
      agent.tally.sent++;
    },
    'also gets live messages': () => {
      call('other', 1000);
      agent.window.delivered++;
    },
  };
  for (const [does, work] of Object.entries(STAYS))
    it(`finds no node for an agent that ${does}`, () => {
      call('other', 1);
      rounds(4 * ROUNDS.gain, work);
      assert.deepEqual(far, []);
    });

  it('counts an agent as busy until it has been quiet for some rounds', () => {
    rounds(1, () => call(HERE, 100));
    rounds(ROUNDS.gain - 1, () => {});
    assert.equal(affinity.isBusy('agent'), true);
    rounds(1, () => {});
    assert.equal(affinity.isBusy('agent'), false);
  });

  it('ties an agent to its own shard after one round', () => {
    rounds(1, () => call(HERE, 500));
    assert.deepEqual(state(), [HERE, false]);
  });

  it('ties many slow agents of a busy mailbox', () => {
    const names = Array.from({ length: 50 }, (_, number) => open(`worker-${number}`).agent.agentId);
    rounds(4 * ROUNDS.gain, () => {
      for (const name of names) call(2, 4, name);
    });
    assert.equal(affinity.unsettled.size, names.length);
  });

  const UNTIED: Record<string, () => void> = {
    'calls a quiet mailbox': () => call(2, 10),
    'calls another node': () => call('other', 1000),
    'calls two shards alike': () => {
      call(1, 400);
      call(2, 600);
    },
    'mostly publishes': () => {
      call(2, 500);
      agent.tally.sent += 5000;
    },
    'mostly receives live messages': () => {
      call(2, 500);
      agent.window.delivered += 5000;
    },
  };
  for (const [what, work] of Object.entries(UNTIED))
    it(`does not tie an agent that ${what}`, () => {
      rounds(ROUNDS.lose, work);
      assert.deepEqual(state(), [null, false]);
    });

  it('keeps a tie through silence, slow work, a mixed load, and turns with another shard', () => {
    affinity.arrived(agent);
    const holds = (count: number, work: () => void): void => {
      rounds(count, work);
      assert.deepEqual(state(), [HERE, false]);
    };
    holds(100, () => {});
    holds(100, () => call(HERE, 5));
    holds(100, () => {
      call(1, 400);
      call(HERE, 600);
    });
    for (let cycle = 0; cycle < 3; cycle++) {
      holds(ROUNDS.lose - 1, () => call(2, 1000));
      holds(1, () => call(HERE, 1000));
    }
  });

  it('releases an agent that has turned to live messages', () => {
    affinity.arrived(agent);
    rounds(ROUNDS.lose, () => {
      agent.tally.sent += 1000;
    });
    assert.deepEqual(state(), [null, true]);
  });

  it('sends an agent that has turned to another shard straight there', () => {
    affinity.arrived(agent);
    rounds(ROUNDS.lose, () => call(3, 1000));
    assert.deepEqual(state(), [3, true]);
  });

  it('forgets an ended session, and judges the next one of that agent anew', () => {
    rounds(ROUNDS.gain, () => call(2, 1000));
    agent.ended = true;
    agent = open('agent');
    rounds(1, () => call(1, 1000));
    assert.deepEqual([affinity.tieOf(agent), affinity.unsettled.size], [null, 0]);
    rounds(ROUNDS.gain - 1, () => call(1, 1000));
    assert.deepEqual(state(), [1, true]);
  });
});
