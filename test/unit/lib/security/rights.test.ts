import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { type Grant, parseGrant } from '../../../../lib/security/grant.js';
import { identityOf, withoutToken } from '../../../../lib/security/identity.js';
import { NameSet, OWN_NAME, TopicSet } from '../../../../lib/security/pattern-sets.js';
import { Rights } from '../../../../lib/security/rights.js';
import { accountsOf, parseRightsFile } from '../../../../lib/security/rights-file.js';
import { matches } from '../../../../lib/topics/topic.js';

const NOBODY = { get: () => null };

function rightsOf(name: string, grant: Grant | null, file: object = {}): Rights {
  return new Rights(
    { ...withoutToken(name), grant: grant && parseGrant(grant, 'flowbus') },
    parseRightsFile(file),
  );
}

const publishes = (rights: Rights, ...topics: string[]): string[] =>
  topics.filter((topic) => rights.publishRefusal(topic, NOBODY) === null);

describe('a set of topics', () => {
  it('covers a pattern exactly when it has all topics of the pattern', async () => {
    // The level `other` is in no pattern. Three levels of a pattern cannot tell longer topics apart.
    let topics = ['a', 'b', 'other'];
    for (let last = topics, length = 2; length <= 6; length++) {
      last = last.flatMap((topic) => ['a', 'b', 'other'].map((level) => `${topic}.${level}`));
      topics = topics.concat(last);
    }
    const pattern = fc
      .array(fc.constantFrom('a', 'b', '*', '**'), { minLength: 1, maxLength: 3 })
      .map((levels) => levels.join('.'));
    await fc.assert(
      fc.property(
        fc.array(pattern, { maxLength: 4 }),
        fc.array(pattern, { maxLength: 1 }),
        pattern,
        (allowed, denied, asked) => {
          const set = new TopicSet([...allowed, ...denied.map((one) => `!${one}`)], 'me');
          assert.equal(
            set.covers(asked),
            topics.every((topic) => !matches(asked, topic) || set.has(topic)),
          );
        },
      ),
      {
        numRuns: 300,
        examples: [
          [['a', 'a.*.**'], [], 'a.**'],
          [['*.**'], [], '**'],
        ],
      },
    );
  });

  it('has addresses only if a pattern names them', () => {
    assert.equal(new TopicSet(['**'], 'me').has('_agent.red-1'), false);
    const set = new TopicSet(['_agent.red-*'], 'me');
    assert.deepEqual(
      [set.has('_agent.red-1'), set.has('_agent.blue-1'), set.covers('*.*')],
      [true, false, false],
    );
  });
});

describe('a set of names', () => {
  it('lets each star stand for any text', () => {
    const set = new NameSet(['a*a', 'x*y*z', '!*secret*'], 'me');
    const names = ['a', 'aa', 'a.b-a', 'ab', 'xyz', 'x-y-z', 'xzy', 'asecreta'];
    assert.deepEqual(
      names.filter((name) => set.has(name)),
      ['aa', 'a.b-a', 'xyz', 'x-y-z'],
    );
  });

  it('fills in the name of the agent as plain text', () => {
    for (const name of ['!odd', '$&', 'plain'])
      assert.equal(new NameSet([OWN_NAME], name).has(name), true, name);
  });
});

describe('a grant', () => {
  it('is refused with the place of its mistake', () => {
    const mistakes: [unknown, RegExp][] = [
      [null, /^flowbus must be an object/],
      [['a'], /^flowbus must be an object/],
      [{ publsh: [] }, /unknown field "publsh"; it may have publish, /],
      [{ publish: [1] }, /^flowbus.publish must be a list/],
      [{ publish: null }, /^flowbus.publish must be a list/],
      [{ publish: Array(257).fill('a') }, /at most 256 patterns/],
      [{ publish: ['a.b*'] }, /invalid pattern "a.b\*": .*inside a level/],
      [{ publish: ['!'] }, /the pattern is empty/],
      [{ publish: ['_agent.bob'] }, /is called send/],
      [{ subscribe: ['_reply.**'] }, /reserved/],
      [{ subscribe: [`a.\${agent}`] }, /only \$\{agentId\} is replaced/],
      [{ send: ['bob'] }, /^flowbus.send must be an object/],
      [{ send: { agents: [''] } }, /^flowbus.send.agents has the invalid pattern/],
      [{ send: { agents: ['*', '!_agent.boss'] } }, /without _agent\./],
      [{ send: { agents: ['*', '!boss, !cfo'] } }, /no name can match it/],
      [{ send: { capabilities: ['*', '!_capability.pay'] } }, /without _capability\./],
      [{ capabilities: ['*', '! pay'] }, /stray space/],
      [{ groups: ['*', '!pay.*'] }, /no name has a dot/],
      [{ admin: ['_agent.*', '!_agent.red.*'] }, /no name has a dot/],
      [{ subscribe: ['**', '!pay.>'] }, /no wildcards; write "!pay\.\*\*"/],
      [{ type: 'a.b' }, /^flowbus.type cannot be an agentType/],
      [{ admin: 'raed' }, /^flowbus.admin must be true, "read" or a list/],
      [{ rate: 0 }, /^flowbus.rate must be/],
      [{ rate: '5/min' }, /^flowbus.rate must be/],
    ];
    for (const [grant, message] of mistakes) assert.throws(() => parseGrant(grant, 'flowbus'), { message });
  });

  it('takes a single pattern without a list, and a rate with its unit', () => {
    const { publish, rate } = parseGrant({ publish: 'a.*', rate: '0.5/s' }, 'flowbus');
    assert.deepEqual([publish, rate], [['a.*'], 0.5]);
  });
});

describe('the claims of a token', () => {
  const rights = { publish: ['lobby.*'] };
  const text = JSON.stringify(rights);
  const grantOf = (claims: object): Grant | null => identityOf({ sub: 'a', exp: 1, ...claims }, null).grant;

  it('may hold the rights as JSON text, and a copy under another name', () => {
    for (const claims of [{ flowbus: text }, { flowbus: rights, 'custom:flowbus': text }])
      assert.deepEqual(grantOf(claims)?.publish, rights.publish);
  });

  it('are refused if they seem to hold rights that are not understood', () => {
    for (const claims of [
      { 'https://example.com/flowbus': rights },
      { 'https://flowbus.example.com/bus': rights },
      { 'custom:flowbus': text },
      { extension_flowbus: 'publish lobby.*' },
      { FlowBus: {} },
      { 'flowbus.publish': ['lobby.*'] },
      { flowbus_acl: text },
      { ext: { flowbus: rights } },
      { ext: { flowbus: {} } },
      { 'https://flowbus.example.com/publish': ['lobby.*'] },
      { flowbus: { type: 'guest' }, 'custom:flowbus': rights },
      { flowbus: text.slice(0, -1) },
      { flowbus: [text] },
      { flowbus: null },
    ])
      assert.throws(() => grantOf(claims), { code: 'UNAUTHORIZED' }, JSON.stringify(claims));
  });

  it('may mention flowbus for other reasons', () => {
    for (const claims of [
      { aud: 'flowbus', scope: 'flowbus', flowbus_team: 'red' },
      { 'https://flowbus.example.com/groups': ['staff'] },
      { resource_access: { flowbus: { roles: ['user'] } } },
    ])
      assert.equal(grantOf(claims), null);
  });
});

describe('an entry of the rights file', () => {
  it('is refused if no name can match its key', () => {
    for (const key of ['worker.1', 'red.*', 'a, b', '_*', 'flowbus', `${'x'.repeat(65)}*`, OWN_NAME])
      for (const file of [{ agents: { [key]: {} } }, { limits: { agents: { [key]: {} } } }])
        assert.throws(() => parseRightsFile(file), /has the invalid key/, key);
    for (const key of ['*', '**', '*_bot', '*@example.com', 'http', 'flowbus*', `${'x'.repeat(64)}*`])
      assert.equal(parseRightsFile({ agents: { [key]: {} } }).agents.length, 1);
  });

  it('may deny addresses by a pattern in which ** stands for no level', () => {
    for (const denial of ['!_agent.boss.**', '!_agent.*.**', '!_agent.**.boss']) {
      const { agents } = parseRightsFile({ agents: { a: { admin: ['_agent.*', denial] } } });
      assert.deepEqual(agents[0][1].admin, ['_agent.*', denial]);
      assert.ok(matches(denial.slice(1), '_agent.boss'));
    }
  });

  it('holds for a sub that is no agentId', () => {
    const file = parseRightsFile({
      agents: { '*': { publish: 'all' }, http: { publish: 'web' }, 'guest@*': { publish: 'lobby' } },
      limits: { agents: { 'guest@*': { messages: 5 } } },
    });
    const holder = (sub: string) => identityOf({ sub, exp: 1 }, null);
    const allowed = (sub: string) => publishes(new Rights(holder(sub), file), 'all', 'web', 'lobby').join();
    assert.deepEqual(['guest@example.com', `guest@${'x'.repeat(64)}`, 'ann@example.com'].map(allowed), [
      'all,lobby',
      'all,lobby',
      'all',
    ]);
    assert.equal(accountsOf(file.limits, holder('guest@example.com'), null)[0].limits.messages, 5);
  });
});

describe('the rights of a client', () => {
  const file = {
    agents: {
      '*': { publish: ['all'] },
      'red-*': { publish: ['red.*'], rate: 50 },
      'red-1': { publish: ['!red.x'], type: 'cook' },
    },
    types: { cook: { publish: ['kitchen'], rate: 20 } },
  };

  it('are none if neither the token nor the file speaks, unless the node needs no tokens', () => {
    const rights = rightsOf('a', null, { agents: { b: {} } });
    assert.match(rights.admissionRefusal()!, /Nothing grants rights/);
    assert.notEqual(rights.subscribeRefusal('a'), null);
    const withoutTokens = new Rights(withoutToken('a'), parseRightsFile({ agents: { b: {} } }), false);
    assert.deepEqual([withoutTokens.admissionRefusal(), withoutTokens.subscribeRefusal('**')], [null, null]);
  });

  it('add up over the entries of the file, where a denial wins and the lowest rate holds', () => {
    const topics = ['all', 'red.x', 'red.y', 'kitchen'];
    assert.deepEqual(publishes(rightsOf('blue', null, file), ...topics), ['all']);
    assert.deepEqual(publishes(rightsOf('red-2', null, file), ...topics), ['all', 'red.x', 'red.y']);
    const cook = rightsOf('red-1', null, file);
    assert.deepEqual(
      [publishes(cook, ...topics), cook.type, cook.rate],
      [['all', 'red.y', 'kitchen'], 'cook', 20],
    );
  });

  it('come from the file alone if the token names only a type, and are none if the file does not know it', () => {
    const byType = { types: file.types };
    assert.deepEqual(publishes(rightsOf('a', { type: 'cook' }, byType), 'kitchen', 'hall'), ['kitchen']);
    assert.deepEqual(publishes(rightsOf('a', { type: 'guest' }, byType), 'kitchen', 'hall'), []);
    assert.deepEqual(
      publishes(rightsOf('a', { type: 'cook', publish: ['hall'] }, byType), 'kitchen', 'hall'),
      [],
    );
  });

  it('come from the file if the token names only a rate, and are none with an empty claim', () => {
    const slow = rightsOf('blue', { rate: 5 }, file);
    assert.deepEqual([publishes(slow, 'all', 'red.x'), slow.rate], [['all'], 5]);
    assert.deepEqual(publishes(rightsOf('blue', { rate: 5 }), 'all'), []);
    assert.deepEqual(publishes(rightsOf('blue', {}, file), 'all'), []);
  });

  it('allow no type when the token and the file fix different ones', () => {
    const rights = rightsOf('red-1', { type: 'guest' }, file);
    for (const agentType of ['guest', 'cook'])
      assert.match(rights.recordRefusal({ agentType, capabilities: [] })!, /may not have the agentType/);
  });

  it('let a denied name or capability win when sending', () => {
    const rights = rightsOf('a', { send: { agents: ['boss-*', '!intern'], capabilities: ['sum', '!pay'] } });
    const may = (id: string, ...capabilities: string[]): boolean =>
      rights.publishRefusal(`_agent.${id}`, { get: () => ({ capabilities }) }) === null;
    assert.deepEqual(
      [
        may('boss-1'),
        may('x', 'sum'),
        may('x'),
        may('intern', 'sum'),
        may('boss-1', 'pay'),
        may('x', 'sum', 'pay'),
      ],
      [true, true, false, false, false, false],
    );
  });

  it('name the permitted patterns in the refusal of a subscription', () => {
    const rights = rightsOf('a', { subscribe: ['task.**', '!task.secret', `inbox.${OWN_NAME}`] });
    assert.equal(
      rights.subscribeRefusal('task.*'),
      'a may not subscribe to task.*. Its token permits task.**, inbox.a, !task.secret. The missing right is subscribe.',
    );
  });
});
