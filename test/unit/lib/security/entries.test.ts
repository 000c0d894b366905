import assert from 'node:assert/strict';
import { hash } from 'node:crypto';
import { parseRightsText } from '../../../../lib/config/rights-text.js';
import { AdminRights } from '../../../../lib/security/admin-rights.js';
import { presumedIdentity } from '../../../../lib/security/explain.js';
import { type Identity, identityOf, type Terms } from '../../../../lib/security/identity.js';
import { suffixOf } from '../../../../lib/security/names.js';
import { Rights } from '../../../../lib/security/rights.js';
import { accountsOf, parseRightsFile } from '../../../../lib/security/rights-file.js';
import { digestOf } from '../../../../shards/serving/cluster/node-setup.js';

const holder = (claims: object, terms: Terms = {}, agentId: string | null = null): Identity =>
  identityOf({ exp: 1, sub: 'a', ...claims }, agentId, terms);
const named = (text: string, sub: string): Identity =>
  holder({ sub }, { manyAgents: true }, text + suffixOf(sub));

describe('entries by subject and by claim', () => {
  const file = parseRightsFile({
    agents: { 'boss*': { admin: true } },
    subjects: { 'spiffe://example.org/*': { publish: 'a' } },
    claims: {
      groups: { 'Red Team': {}, 7: {} },
      'realm_access.roles': { 'ops-*': {} },
      scope: { 'bus:read': {} },
      scp: { 'bus:read': {} },
      hd: { 'example.com': {} },
    },
  });
  const places = (identity: Identity): string[] =>
    new Rights(identity, file).entries.map(({ place }) => place);

  it('match subjects, lists, texts and scopes', () => {
    const cases: [object, string][] = [
      [{ sub: 'spiffe://example.org/ns/a' }, 'subjects.spiffe://example.org/*'],
      [{ groups: ['x', 'Red Team'] }, 'claims.groups.Red Team'],
      [{ groups: 'Red Team' }, 'claims.groups.Red Team'],
      [{ realm_access: { roles: ['ops-eu'] } }, 'claims.realm_access.roles.ops-*'],
      [{ scope: 'openid bus:read' }, 'claims.scope.bus:read'],
      [{ scp: ['bus:read'] }, 'claims.scp.bus:read'],
      [{ hd: 'example.com' }, 'claims.hd.example.com'],
    ];
    for (const [claims, place] of cases) assert.deepEqual(places(holder({ sub: 'a', ...claims })), [place]);
  });

  it('match no claim of another type, and no part of a text', () => {
    for (const groups of [7, [7], true, null, { 'Red Team': true }, [['Red Team']], 'x 7'])
      assert.deepEqual(places(holder({ sub: 'a', groups })), [], JSON.stringify(groups));
  });

  it('are never selected by the readable text of a name', () => {
    assert.deepEqual(places(named('boss', 'ann')), []);
    assert.deepEqual(places(presumedIdentity(named('boss', 'ann').name)), []);
    assert.deepEqual(places(holder({ sub: 'a@b.c', email: 'boss' }, { agentNameClaim: ['email'] })), []);
    assert.deepEqual(places(named('ann', 'boss')), ['agents.boss*']);
  });

  it('give all agents of a subject one account, and each subject its own', () => {
    const { limits } = parseRightsFile({
      limits: { agents: { '*': { messages: 9 } }, subjects: { 'red:*': { messages: 5 } } },
    });
    const clients = [named('a', 'red:x.y'), named('b', 'red:x.y'), named('a', 'ann@example.com')];
    assert.deepEqual(
      clients.flatMap((one) => accountsOf(limits, one, null)).map((one) => [one.name, one.limits.messages]),
      [
        ['red:x.y', 5],
        ['red:x.y', 5],
        ['ann@example.com', 9],
      ],
    );
  });

  it('are refused if they cannot be meant', () => {
    const mistakes: [string, RegExp][] = [
      ['subjects:\n  "!ann": {}', /a key cannot deny/],
      ['claims:\n  groups:\n', /claims.groups has no entry/],
      ['claims:\n  groups: [red]', /claims.groups must be a mapping/],
      ['claims:\n  red: { publish: a }', /claims.red.publish must be an object/],
      ['subjects:\n', /cut off/],
    ];
    for (const [text, message] of mistakes) assert.throws(() => parseRightsText(text), { message }, text);
  });

  it('leave a file without them the digest that nodes of 0.5.0 report', () => {
    const older = '{"agents":[["a",{"publish":["b"]}]],"types":[],"limits":{"agents":[],"types":[]}}';
    const digest = digestOf(parseRightsFile({ agents: { a: { publish: 'b' } } }));
    assert.equal(digest, hash('sha256', older, 'hex').slice(0, 16));
    assert.notEqual(
      digestOf(parseRightsFile({ agents: { a: { publish: 'b' } }, subjects: { a: {} } })),
      digest,
    );
  });
});

describe('a token', () => {
  const rightsOf = (claims: object, file: object): Rights =>
    new Rights(holder({ sub: 'ann@example.com', ...claims }), parseRightsFile(file));

  it('gets nothing without a grant', () => {
    for (const file of [{}, { agents: { '*': {}, http: { admin: true } } }, { subjects: { '*': {} } }]) {
      const rights = rightsOf({}, file);
      assert.match(rights.admissionRefusal()!, /the subject "ann@example.com". Give it a token with rights/);
      assert.notEqual(rights.subscribeRefusal('a'), null);
      assert.notEqual(new AdminRights(rights).refusal('cluster', 'read'), null);
    }
  });

  it('is admitted by its claim, or by an entry', () => {
    assert.equal(rightsOf({ flowbus: {} }, {}).admissionRefusal(), null);
    for (const subjects of [{ '*@example.com': {} }, { '*': { subscribe: 'a' } }])
      assert.equal(rightsOf({}, { subjects }).admissionRefusal(), null);
  });
});

describe('the setting rightsClaim', () => {
  const rights = { publish: ['a'] };

  it('names a claim that holds an object or JSON text', () => {
    for (const rightsClaim of ['custom:flowbus', 'https://example.com/flowbus', 'bus'])
      for (const claims of [
        { [rightsClaim]: rights },
        { [rightsClaim]: JSON.stringify(rights) },
        { flowbus: rights },
      ])
        assert.deepEqual(holder(claims, { rightsClaim }).grant?.publish, ['a']);
  });

  it('refuses a claim of another type, and two claims that differ', () => {
    for (const claims of [
      { bus: 7 },
      { bus: null },
      { bus: '{' },
      { bus: ['a'] },
      { bus: rights, flowbus: {} },
    ])
      assert.throws(() => holder(claims, { rightsClaim: 'bus' }), { code: 'UNAUTHORIZED' });
  });
});
