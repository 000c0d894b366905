import assert from 'node:assert/strict';
import type { FlowbusError } from '../../../../lib/errors.js';
import { identityOf, termsOf } from '../../../../lib/security/identity.js';
import { namesIn } from '../../../../lib/security/name-offer.js';
import { type Naming, nameOf, suffixOf } from '../../../../lib/security/names.js';
import { RevocationTable, storedNameOf } from '../../../../lib/security/revocations.js';
import { agentIdProblem } from '../../../../lib/topics/topic.js';

const ANN = 'ann@example.com';
const MANY = { manyAgents: true, fromProvider: true };

/** The name that is taken, or the names that the refusal offers. */
function outcome(claims: object, agentId: string | null, naming: Naming = {}): string | readonly string[] {
  try {
    return nameOf({ exp: 1, ...claims }, agentId, naming);
  } catch (error) {
    assert.equal((error as FlowbusError).code, 'UNAUTHORIZED');
    return namesIn(error);
  }
}

describe('the name of a token', () => {
  it('is its sub if that is an agentId, and none without a sub', () => {
    assert.equal(outcome({ sub: 'a' }, 'a'), 'a');
    assert.equal(outcome({ sub: 'a' }, 'a', MANY), 'a');
    assert.deepEqual(outcome({ sub: 'a' }, 'b'), ['a']);
    assert.deepEqual([outcome({}, 'b', MANY), outcome({}, null)], [[], []]);
  });

  it('is a valid agentId of its own for every other sub', () => {
    const long = 'x'.repeat(70);
    const subs = [
      ANN,
      'ann@example-com.',
      '_a',
      'http',
      'flowbus',
      'a b',
      '*',
      'é.😀',
      `${long}1`,
      `${long}2`,
    ];
    const names = subs.map((sub) => outcome({ sub }, null) as string);
    assert.deepEqual(names.filter(agentIdProblem), []);
    assert.equal(new Set(names).size, subs.length);
    assert.equal(names[0], 'ann@example-com~71d4f55f72fa128d');
  });

  it('is never that of another subject', () => {
    for (const name of [storedNameOf(ANN), `ocr${suffixOf(ANN)}`])
      for (const claims of [{}, { sub: name }, { sub: 'eve' }, { sub: 'eve', pod: name }])
        for (const naming of [{}, MANY, { agentNameClaim: ['pod'] }]) {
          assert.ok(![outcome(claims, name, naming)].flat().includes(name));
          assert.notEqual(outcome(claims, null, naming), name);
        }
  });

  it('does not come from a sub or a claim of another type', () => {
    for (const odd of [7, '', null, ['a'], { a: 1 }, 'a\ud800']) {
      assert.deepEqual(outcome({ sub: odd }, '7', MANY), []);
      assert.equal(outcome({ sub: 'a', pod: odd }, null, { agentNameClaim: ['pod'] }), 'a');
    }
  });

  it('differs for pods whose long names differ only at the end', () => {
    const of = (end: string) =>
      outcome({ sub: 'a', pod: 'p'.repeat(60) + end }, null, { agentNameClaim: ['pod'] });
    assert.notEqual(of('1'), of('2'));
    assert.equal(agentIdProblem(of('1') as string), null);
  });

  it('is chosen by the client with manyAgents, but a claim and an own sub are offered first', () => {
    const [chosen, pod] = ['ocr', 'p'].map((text) => text + suffixOf('a'));
    assert.deepEqual(outcome({ sub: 'a' }, 'ocr', MANY), [chosen]);
    assert.equal(outcome({ sub: 'a' }, chosen, MANY), chosen);
    assert.deepEqual(outcome({ sub: 'a' }, chosen), ['a']);
    assert.deepEqual(outcome({ sub: 'a' }, 'ocr', { manyAgents: true }), ['a', chosen]);
    assert.deepEqual(outcome({ sub: 'a', pod: 'p' }, 'ocr', { ...MANY, agentNameClaim: ['pod'] }), [
      pod,
      chosen,
    ]);
    assert.throws(() => nameOf({ sub: 'a', exp: 1 }, 'x'.repeat(48), MANY), /may have 47 bytes/);
  });
});

describe('a revocation', () => {
  const before = Math.floor(Date.now() / 1000) - 600;
  const [one, two] = ['one', 'two'].map((text) => text + suffixOf(ANN));

  function refuses(revoked: string, name: string, iat: number, fromProvider = true): boolean {
    const table = new RevocationTable();
    table.merge([[storedNameOf(revoked), before]]);
    return table.refusal(identityOf({ sub: ANN, iat, exp: 1 }, name, { ...MANY, fromProvider })) !== null;
  }

  it('holds for all agents of a subject, under any of their names', () => {
    const refused = (revoked: string) => [one, two].filter((name) => refuses(revoked, name, before - 1));
    assert.deepEqual([ANN, one, 'one'].map(refused), [[one, two], [one, two], []]);
  });

  it("covers the minute by which a provider's clock may be ahead, but not for other tokens", () => {
    assert.ok(refuses(ANN, one, before + 59));
    assert.ok(!refuses(ANN, one, before + 60));
    assert.ok(!refuses(ANN, one, before, false));
  });

  it("has no such minute for a token of the broker's secret that names its key", () => {
    const termsWith = (alg: string) => termsOf(`${btoa(JSON.stringify({ alg, kid: '1' }))}.e30.x`, {});
    assert.deepEqual([termsWith('HS256').fromProvider, termsWith('ES256').fromProvider], [false, true]);
  });

  it('of http still holds for a sub that older releases named so', () => {
    const table = new RevocationTable();
    table.merge([['http', before]]);
    const isRefused = (sub: string, fromProvider = false) =>
      table.refusal(identityOf({ sub, iat: before - 1, exp: 1 }, null, { fromProvider })) !== null;
    assert.deepEqual([isRefused(ANN), isRefused('ann'), isRefused(ANN, true)], [true, false, false]);
  });
});
