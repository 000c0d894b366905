import assert from 'node:assert/strict';
import type { ClusterNode } from '../../../../lib/mesh.js';
import { damageReports } from '../../../../lib/telemetry/damage-reports.js';
import { OBSTACLE_CODES } from '../../../../lib/telemetry/obstacles.js';
import { findingsBelowTable, findingsOfCluster } from '../../../../lib/telemetry/verdict.js';

const problems = (...rows: Partial<ClusterNode>[]) => findingsBelowTable(rows as ClusterNode[]);

describe('the problems of a cluster', () => {
  it('include the nodes without a zone, once another node has one', () => {
    const [a, b] = ['a', 'b'].map((node) => ({ node, replicas: 2 }));
    assert.deepEqual(problems(a, b), []);
    const [{ event, nodes }] = problems({ ...a, zone: 'east' }, b, { node: 'c', state: 'dead' });
    assert.deepEqual([event, nodes], ['zone-missing', ['b']]);
  });

  it('name a link once, whether one end reports it or both', () => {
    const found = problems(
      { node: 'c', unreachable: ['a', 'b'] },
      { node: 'a', unreachable: ['c'] },
      { node: 'b' },
    );
    assert.deepEqual(
      found.map(({ nodes }) => nodes.join()),
      ['a,c', 'b,c'],
    );
  });

  it('say that mailboxes wait for the former disk of a node that is alive', () => {
    const [{ message }] = problems({ node: 'a', state: 'alive', waiting: 1 });
    assert.match(
      message,
      /^1 mailbox waits for the former data directory of a\..*declare-lost a.*deploy remove a --lost/,
    );
  });
});

describe('the findings of a check', () => {
  const DAY = 86_400_000;
  const NOW = 1000 * DAY;
  type Row = Partial<ClusterNode>;
  const sound: Row = { state: 'alive', version: '0.4.0', replicas: 2, journal: true, uncopied: 0 };

  /** The rows describe how the nodes a, b and so on differ from a sound one. */
  const findings = (...rows: Row[]) =>
    findingsOfCluster(rows.map((row, i) => ({ node: 'abcd'[i], ...sound, ...row })) as ClusterNode[], NOW);
  const found = (...rows: Row[]): string[] =>
    findings(...rows).map(({ event, nodes }) => `${event} ${nodes}`);
  const set = (settings: Record<string, string>): Row => ({ setup: { settings, contradictions: [] } });
  const gone = (state: ClusterNode['state']): Row =>
    ({ state, version: undefined, journal: undefined }) as Row;
  const retired: Row = { ...gone('left'), leftEmpty: true };

  it('name each value of a setting that differs, among the nodes that report it', () => {
    const [large, small] = [set({ maxMessage: '16MiB', fsync: 'always' }), set({ maxMessage: '1MiB' })];
    assert.deepEqual(found(large, large, {}), []);
    const [{ event, setting, message }, ...others] = findings(large, small, large, {});
    assert.deepEqual([event, setting, others], ['settings-differ', 'maxMessage', []]);
    assert.match(message, /16MiB on a, c; 1MiB on b/);
  });

  it('name a sick node once', () => {
    const sick = { sick: 'its disk is full', givesUp: true, trouble: 'its disk is full', uncopied: 2 };
    assert.deepEqual(found({}, sick, {}), ['node-sick b']);
  });

  it('put first why work is refused', () => {
    const refusals = (...rows: Row[]) => findings(...rows).map(({ event, refuses }) => [event, refuses]);
    const sick = 'its disk is full';
    assert.deepEqual(refusals({}, { sick }, gone('dead')), [
      ['node-sick', true],
      ['node-down', undefined],
    ]);
    assert.deepEqual(refusals({}, { sick, givesUp: true }, {}), [['node-sick', undefined]]);
  });

  it('name each obstacle once, also one of a later release, unless its node gives up', () => {
    for (const code of [...OBSTACLE_CODES, 'later']) {
      const row = { obstacles: [{ code, mailboxes: { count: 9, names: ['agent:x'] } }] };
      const [finding, ...others] = findings({}, { ...row, uncopied: Number(code === 'copies-missing') }, {});
      assert.deepEqual(
        [finding.event, finding.refuses, finding.mailboxes, others],
        [code, true, ['agent:x'], []],
      );
      assert.match(finding.message, /9 mailboxes \(agent:x, …\) on b/);
      assert.deepEqual(found({}, { ...row, sick: 'x', givesUp: true }, {}), ['node-sick b']);
    }
  });

  it('name the missing majority', () => {
    assert.equal(found({ unheard: ['b', 'c'] }, gone('dead'), gone('dead'))[0], 'no-majority a');
  });

  it('name mailboxes whose home is away, until they are taken over', () => {
    const away = { ...gone('suspect'), stranded: 2 };
    assert.deepEqual(found({}, {}, away), ['mailboxes-away c', 'node-down c']);
    assert.deepEqual(found({}, {}, { ...away, waiting: 2 }), ['mailboxes-wait c']);
    assert.match(
      findings({ replicas: 1 }, { ...gone('alive'), stranded: 1 })[0].message,
      /Check its link to a/,
    );
  });

  it('name a slow disk', () => {
    assert.deepEqual(found({}, {}, { slowFlush: 2000 }), ['disk-slow c']);
  });

  it('name the clock that differs from the others, also on the node that was asked', () => {
    assert.deepEqual(found({}, { clockAhead: 4000 }, { clockAhead: -900 }), []);
    assert.deepEqual(found({}, { clockAhead: 3 }, { clockAhead: -600_000 }), ['clock-wrong c']);
    const [{ message }, ...others] = findings({}, { clockAhead: -600_000 }, { clockAhead: -600_003 });
    assert.match(message, /^The clock of a is 10.* ahead/);
    assert.deepEqual(others, []);
  });

  it('include the contradictions that a node reports', () => {
    const contradictions = ['retryBase', 'announce'].map((setting) => ({ setting, message: 'x' }));
    assert.deepEqual(found({}, { setup: { settings: {}, contradictions } }, {}), [
      'settings-contradict b',
      'announce-unusable b',
    ]);
  });

  it('include rights that differ, unless no node requires tokens', () => {
    const rights = (tokens: boolean, file = 'x', adminNeedsClaim = true): Row => ({
      rights: { tokens, file, adminNeedsClaim },
    });
    assert.deepEqual(found(rights(false), rights(false), rights(false)), []);
    assert.deepEqual(found(rights(true), rights(false), rights(true, 'y'), rights(true, 'x', false)), [
      'rights-differ b',
      'rights-differ c',
      'rights-differ d',
    ]);
  });

  it('include missing copies and nodes that are down, each once', () => {
    assert.deepEqual(found({ uncopied: 2 }, { cold: 1 }, {}), ['copies-missing a']);
    assert.deepEqual(found({}, gone('suspect'), gone('dead')), ['node-down b', 'node-down c']);
    assert.deepEqual(found({}, {}, { ...gone('dead'), waiting: 1 }), ['mailboxes-wait c']);
    assert.deepEqual(found({}, {}, { ...gone('left'), leftEmpty: false }), ['node-down c']);
    assert.deepEqual(found({}, {}, {}, gone('left')), []);
    assert.deepEqual(found({}, {}, {}, retired), []);
  });

  for (const [urls, unusable] of [
    [['ws://a:1', 'ws://b:1', 'ws://b:2'], ''],
    [['ws://127.0.0.1:1', 'ws://localhost:2', 'ws://[::1]:3'], ''],
    [['ws://a:1', 'ws://localhost:1', 'ws://c:1'], 'b'],
    [['ws://a:1', 'ws://0.0.0.0:1', 'ws://[::]:1'], 'b,c'],
    [['wss://bus', 'wss://b', 'wss://BUS:443/'], 'a,c'],
    [['wss://bus/a', 'wss://bus/b', 'ws://c'], 'c'],
    [['wss://a', undefined, 'wss://c'], 'b'],
  ] as const)
    it(`call ${unusable || 'none'} of ${urls.join(' ')} unusable`, () => {
      assert.deepEqual(
        found(...urls.map((announce) => (announce ? { announce } : {}))),
        unusable.split(',').flatMap((node) => (node ? `announce-unusable ${node}` : [])),
      );
    });

  it('call loopback addresses unusable on several machines', () => {
    const rows = ['x', 'x', 'y'].map((machine, i) => ({ machine, announce: `ws://127.0.0.1:${i + 1}` }));
    assert.equal(found(...rows).length, 3);
  });

  for (const [lifetime, left, isDue] of [
    [365, 15, false],
    [365, 13, true],
    [6, 2, false],
    [6, 0.5, true],
    [90, -1, true],
  ] as const)
    it(`${isDue ? 'include' : 'omit'} a certificate with ${left} of ${lifetime} days left`, () => {
      const certificate = { start: NOW + (left - lifetime) * DAY, end: NOW + left * DAY };
      const setup = { settings: {}, contradictions: [], certificate };
      assert.deepEqual(found({}, { setup }, {}), isDue ? ['certificate-ends b'] : []);
    });

  for (const [zones, replicas, critical] of [
    ['xyz', 2, []],
    ['xxyz', 2, []],
    ['xxy', 2, ['a,b']],
    ['xxyy', 2, ['a,b', 'c,d']],
    ['xxx', 2, ['a,b,c']],
    ['xy', 1, ['a', 'b']],
  ] as const)
    it(`name ${critical.length} critical zones among ${zones} with replicas ${replicas}`, () => {
      assert.deepEqual(
        found(...[...zones].map((zone) => ({ zone, replicas }))),
        critical.map((nodes) => `zone-critical ${nodes}`),
      );
    });

  it('say that two nodes have no failover, if they keep copies', () => {
    for (const third of [retired, { retiring: true }, { journal: false }])
      assert.deepEqual(found({}, {}, third), ['too-few-nodes a,b']);
    assert.deepEqual(found({}, {}, gone('alive')), []);
    assert.deepEqual(found({ replicas: 1 }, { replicas: 1 }), []);
  });
});

describe('the reports of damage', () => {
  const damaged = (node: string, ...names: string[]) => {
    const damage = { at: 0, bytes: 512, behind: 0, lost: { count: names.length, names } };
    return { node, replicas: 2, damage } as Partial<ClusterNode> as ClusterNode;
  };

  it('speak of whole copies only while no node reports a loss', () => {
    assert.match(damageReports([damaged('a'), damaged('b')], 0)[0].message, /had whole copies/);
    const [a, b] = damageReports([damaged('a'), damaged('b', 'capability:ocr')], 0);
    assert.doesNotMatch(a.message, /had whole copies/);
    assert.match(b.message, /No node had a whole copy of 1 mailbox/);
  });
});
