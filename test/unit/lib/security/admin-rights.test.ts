import assert from 'node:assert/strict';
import type { LetterSummary } from '../../../../lib/dead-letter.js';
import type { ClusterNode, NodeRights } from '../../../../lib/mesh.js';
import { AdminRights, insideOf } from '../../../../lib/security/admin-rights.js';
import { rightsOfCluster } from '../../../../lib/security/cluster-rights.js';
import type { Grant } from '../../../../lib/security/grant.js';
import { withoutToken } from '../../../../lib/security/identity.js';
import { Rights } from '../../../../lib/security/rights.js';
import { NO_RIGHTS_FILE } from '../../../../lib/security/rights-file.js';

/** The rights of the agent `red-1`. Each of `filed` is an entry of the file that applies to it. */
function adminOf(grant: Grant | null, ...filed: Grant[]): AdminRights {
  const file = { ...NO_RIGHTS_FILE, agents: filed.map((one) => ['red-*', one] as const) };
  return new AdminRights(new Rights({ ...withoutToken('red-1'), grant }, file));
}

describe('AdminRights', () => {
  const PATTERNS = ['red.a', 'red.*', 'red.secret', 'blue.a', '**', '_agent.red-1', '_capability.ocr'];
  const managed = (admin: AdminRights): string[] => PATTERNS.filter(insideOf(admin.scope('change')));

  it('sets no scope for an admin without limits, so that old nodes can answer it', () => {
    assert.equal(adminOf({ admin: true }, { admin: true }, { admin: ['red.**'] }).scope('change'), undefined);
    assert.equal(adminOf({ admin: 'read' }).scope('read'), undefined);
  });

  it('adds up the entries of the file, and lets a denial win over true', () => {
    const two = adminOf(null, { admin: ['red.a'] }, { admin: ['_capability.*'] }, { admin: false });
    assert.deepEqual(managed(two), ['red.a', '_capability.ocr']);
    const denied = adminOf(null, { admin: true }, { admin: ['!red.secret'] });
    assert.deepEqual(managed(denied), ['red.a', 'blue.a', '_agent.red-1', '_capability.ocr']);
  });

  it('keeps to the topics that both the token and the file allow', () => {
    assert.deepEqual(managed(adminOf({ admin: ['*.a'] }, { admin: ['red.**'] })), ['red.a']);
  });

  it('reaches an address only by a pattern for addresses', () => {
    assert.deepEqual(managed(adminOf({ admin: ['**'] })), PATTERNS.slice(0, 5));
    assert.deepEqual(managed(adminOf({ admin: [`_agent.\${agentId}`] })), ['_agent.red-1']);
  });

  it('shows letters to its own agent, to its capabilities, and on topics that it may subscribe to', () => {
    const admin = adminOf({
      admin: true,
      subscribe: ['red.*', '!red.b', '_agent.red-2'],
      capabilities: ['ocr'],
    });
    const isShown = (topic: string) =>
      admin.summaryOf({ topic, reason: 'why' } as LetterSummary).reason === 'why';
    const shown = ['red.a', '_agent.red-1', '_agent.red-2', '_capability.ocr'];
    assert.deepEqual([...shown, 'red.b', 'ocr', '_agent.red-3', '_capability.pay'].filter(isShown), shown);
  });
});

describe('the rights of a cluster', () => {
  const rights: NodeRights = { tokens: true, file: 'abc', adminNeedsClaim: true };
  const node = (name: string, fields: Partial<ClusterNode>) =>
    ({ node: name, state: 'alive', roundTrip: 1, ...fields }) as ClusterNode;

  it('count when all running nodes have the same rules', () => {
    const nodes = [node('a', { rights }), node('b', { rights }), node('c', { state: 'left' })];
    assert.deepEqual(rightsOfCluster(nodes), { enforced: true, problems: [] });
  });

  it('name each node that differs', () => {
    const { enforced, problems } = rightsOfCluster([
      node('a', { rights, roundTrip: null }),
      node('unknown', { roundTrip: null }),
      node('open', { rights: { ...rights, tokens: false } }),
      node('other-file', { rights: { ...rights, file: null } }),
      node('other-admin-rule', { rights: { ...rights, adminNeedsClaim: false } }),
    ]);
    assert.deepEqual([enforced, problems.length], [false, 4]);
    for (const { node, problem } of problems) assert.equal(problem, node);
  });
});
