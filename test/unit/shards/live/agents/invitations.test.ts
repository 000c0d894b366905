import assert from 'node:assert/strict';
import { type BrokerConfig, makeConfig } from '../../../../../lib/config/index.js';
import type { NodeStatus } from '../../../../../lib/mesh.js';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import { type Facts, Invitations, verdictOn } from '../../../../../shards/live/agents/invitations.js';
import type { AgentRecord, Directory } from '../../../../../shards/live/directory.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { invitingUrl, type NodeFacts } from '../../../../../shards/serving/cluster/node-addresses.js';
import { setupOf } from '../../../../../shards/serving/cluster/node-setup.js';

const SETTINGS = { node: 'a', maxConnections: 100_000, resumeWindow: 5000 };

describe('the rule for invitations', () => {
  const CASES: [string, Partial<Facts>, ReturnType<typeof verdictOn>][] = [
    ['an empty node', {}, 'invite'],
    ['a node with all of a few agents', { agentsThere: 40, meanAgents: 14 }, 'invite'],
    ['a node with a little more than its share', { agentsThere: 1100, meanAgents: 1000 }, 'invite'],
    ['a node with far more than its share', { agentsThere: 500, meanAgents: 333 }, 'crowded'],
    ['a node with half of its connections', { agentsThere: 5, meanAgents: 5, maxConnections: 10 }, 'full'],
    ['mailboxes that would not wait for the agent', { resumeWindow: 1000 }, 'loses-jobs'],
  ];
  for (const [title, facts, verdict] of CASES)
    it(`says ${verdict} for ${title}`, () =>
      assert.equal(verdictOn({ ...SETTINGS, agentsThere: 0, meanAgents: 1, ...facts }), verdict));
});

describe('the nodes to which agents are invited', () => {
  const RIGHTS = { tokens: true, file: null, adminNeedsClaim: true };
  const node = (status: Partial<NodeStatus>, settings: Partial<BrokerConfig> = {}): NodeFacts => ({
    status: { announce: 'wss://b', zone: 'one', rights: RIGHTS, ...status } as NodeStatus,
    setup: setupOf({ config: { ...makeConfig(), ...settings } }),
  });
  const urlOf = (other: NodeFacts): string | null =>
    invitingUrl(node({ announce: 'wss://a' }), other, ['wss://a', String(other.status?.announce)]);

  it('include one of the same zone, whatever settings its mailboxes have', () =>
    assert.equal(urlOf(node({}, { dataDir: 'data', maxAttempts: 3 })), 'wss://b'));

  const LEFT_OUT: Record<string, NodeFacts> = {
    'announces nothing': node({ announce: undefined }),
    'announces the same address': node({ announce: 'wss://a' }),
    'is in another zone': node({ zone: 'two' }),
    'has trouble': node({ trouble: 'cut off' }),
    'is sick': node({ sick: 'full' }),
    retires: node({ retiring: true }),
    'has another rights file': node({ rights: { ...RIGHTS, file: 'digest' } }),
    'has another secret': node({}, { authSecret: 'x'.repeat(32) }),
    'takes smaller frames': node({}, { maxPayload: 32_768 }),
    'has not told its settings': { ...node({}), setup: undefined },
  };
  for (const [does, other] of Object.entries(LEFT_OUT))
    it(`leave out one that ${does}`, () => assert.equal(urlOf(other), null));
});

describe('Invitations', () => {
  let records: AgentRecord[];
  let far: Map<Session, string>;
  let invitations: Invitations;
  /** The time of each invitation. */
  let sent: number[];
  let now: number;

  beforeEach(() => {
    [records, far, sent, now] = [[], new Map(), [], 0];
    const directory = { query: () => ({ records, cursor: null }) } as unknown as Directory;
    invitations = new Invitations(SETTINGS, directory);
    invitations.neighbours = new Map(['b', 'c'].map((node) => [node, `wss://${node}`]));
  });

  /** Adds an agent of this node that calls a mailbox on `home`. */
  function add(home: string, follows: boolean, changes: Partial<Session> = {}): void {
    const record = { node: 'a' };
    const invite = (): void => {
      sent.push(now);
      if (!follows) return;
      record.node = home;
      far.delete(session);
    };
    const fields = { takesInvitations: true, patterns: new Set(), cut: null, sink: { invite }, ...changes };
    const session = fields as unknown as Session;
    records.push(record as AgentRecord);
    far.set(session, home);
  }

  function pass(ms: number): void {
    for (const end = now + ms; now < end; now += 500) atOnce(invitations.send(far, now));
  }

  it('asks an agent that stays more and more rarely', () => {
    add('b', false);
    pass(3_600_000);
    assert.deepEqual(sent, [0, 5000, 25_000, 105_000, 425_000, 1_705_000]);
  });

  it('asks no older client, no subscriber, and nobody for a node that is no neighbour', () => {
    add('b', true, { takesInvitations: false });
    add('b', true, { patterns: new Set(['news']) } as unknown as Session);
    add('d', true);
    pass(1000);
    assert.deepEqual(sent, []);
  });

  it('lets a thousand agents gather a few at a time, until the node is crowded', () => {
    for (let i = 0; i < 333; i++) {
      add('b', true);
      records.push({ node: 'b' } as AgentRecord, { node: 'c' } as AgentRecord);
    }
    pass(500);
    assert.equal(sent.length, 4);
    pass(60_000);
    assert.equal(sent.length, 116);
  });
});
