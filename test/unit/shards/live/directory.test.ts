import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { atOnce } from '../../../../shards/base/queues/chores.js';
import {
  type AgentQuery,
  type AgentRecord,
  type AgentState,
  Directory,
  MAX_PAGE,
  MAX_SCAN,
  publicRecord,
} from '../../../../shards/live/directory.js';

function record(agentId: string, fields: Partial<AgentRecord> = {}): AgentRecord {
  return {
    agentId,
    agentType: 'agent',
    capabilities: [],
    node: 'n1',
    shard: 0,
    state: 'online',
    since: 1,
    metadata: '{}',
    session: `s-${agentId}`,
    epoch: 1,
    sender: 1,
    ...fields,
  };
}

function forget(directory: Directory, agentId: string): void {
  directory.put(record(agentId, { state: 'offline' }), 0);
  directory.expire(1e9);
}

function ids(records: readonly AgentRecord[]): string[] {
  return records.map((found) => found.agentId);
}

/** Every record that meets the query, page by page; `between` runs after each page. */
function all(directory: Directory, query: AgentQuery, limit: number, between?: () => void): AgentRecord[] {
  const records: AgentRecord[] = [];
  let cursor: string | null = null;
  do {
    const page = directory.query(query, cursor, limit);
    assert.ok(page.records.length <= limit);
    records.push(...page.records);
    cursor = page.cursor;
    between?.();
  } while (cursor !== null);
  return records;
}

function remove(directory: Directory, node: string, shard: number | null, now: number): AgentRecord[] {
  const gone: AgentRecord[] = [];
  atOnce(directory.removeNodeShard(node, shard, now, (one) => gone.push(one)));
  return gone;
}

describe('Directory', () => {
  it('keeps session, epoch and sender out of the public record', () => {
    const shown = publicRecord(record('a', { capabilities: ['ocr'] }));
    assert.deepEqual(shown, {
      agentId: 'a',
      agentType: 'agent',
      capabilities: ['ocr'],
      node: 'n1',
      shard: 0,
      state: 'online',
      since: 1,
      metadata: '{}',
    });
  });

  it('refuses invalid bounds', () => {
    assert.throws(() => new Directory({ capacity: 0 }), RangeError);
    assert.throws(() => new Directory({ offlineCapacity: 1.5 }), RangeError);
    assert.throws(() => new Directory({ offlineAge: -1 }), RangeError);
  });

  describe('two sessions of one agent', () => {
    const low = record('a', { session: 'low', epoch: 1, node: 'n2', shard: 3 });
    const ranks: [string, Partial<AgentRecord>][] = [
      ['epoch', { epoch: 2, node: 'n1', shard: 0 }],
      ['node', { epoch: 1, node: 'n3', shard: 0 }],
      ['shard', { epoch: 1, node: 'n2', shard: 4 }],
    ];
    for (const [what, fields] of ranks) {
      it(`are decided by ${what}, in either order of arrival`, () => {
        const high = record('a', { session: 'high', ...fields });
        for (const order of [
          [low, high],
          [high, low],
        ]) {
          const lost: [AgentRecord, AgentRecord][] = [];
          const directory = new Directory({ onLost: (loser, winner) => lost.push([loser, winner]) });
          assert.equal(directory.put(order[0], 0), 'added');
          assert.equal(directory.put(order[1], 0), order[1] === high ? 'replaced' : 'stale');
          assert.equal(directory.get('a'), high);
          assert.deepEqual(lost, [[low, high]]);
        }
      });
    }

    it('of equal rank: the later call wins', () => {
      const directory = new Directory();
      directory.put(low, 0);
      const later = { ...low, session: 'later' };
      assert.equal(directory.put(later, 0), 'replaced');
      assert.equal(directory.get('a'), later);
    });

    it('have no loser when one is offline, or both are the same session', () => {
      const directory = new Directory({ onLost: () => assert.fail('nobody lost') });
      directory.put(low, 0);
      assert.equal(directory.put({ ...low, capabilities: ['x'] }, 0), 'replaced');
      assert.equal(directory.put({ ...low, epoch: 0 }, 0), 'stale');
      assert.equal(directory.put({ ...low, state: 'offline' }, 0), 'replaced');
      assert.equal(directory.put({ ...low, session: 'next', epoch: 2 }, 0), 'replaced');
      assert.equal(directory.put({ ...low, state: 'offline' }, 0), 'stale');
      assert.equal(directory.offline, 0);
    });

    it('an ended session hides a live one only on its own node', () => {
      const ended = record('a', { session: 'ended', epoch: 9, state: 'offline' });
      const far = record('a', { session: 'far', epoch: 1, node: 'far' });
      const directory = new Directory();
      directory.put(ended, 0);
      assert.equal(directory.put({ ...far, state: 'offline' }, 0), 'stale');
      assert.equal(directory.put(record('a', { session: 'late', epoch: 1 }), 0), 'stale');
      assert.equal(directory.put(far, 0), 'replaced');
      assert.equal(directory.get('a'), far);
      assert.equal(directory.offline, 0);
    });
  });

  describe('query', () => {
    it('combines its conditions', () => {
      const directory = new Directory();
      directory.put(record('a', { agentType: 't1', capabilities: ['ocr', 'plan', 'ocr'] }), 0);
      directory.put(record('b', { agentType: 't1', capabilities: ['plan'], state: 'suspect' }), 0);
      directory.put(record('c', { agentType: 't2', capabilities: ['ocr'], state: 'offline' }), 0);
      const asked = (query: AgentQuery) => ids(directory.query(query, null, 10).records);
      assert.deepEqual(asked({}), ['a', 'b', 'c']);
      assert.deepEqual(asked({ id: null, type: null, capability: null, online: null }), ['a', 'b', 'c']);
      assert.deepEqual(asked({ id: 'b' }), ['b']);
      assert.deepEqual(asked({ id: 'b', online: true }), []);
      assert.deepEqual(asked({ id: 'x' }), []);
      assert.deepEqual(asked({ type: 't1' }), ['a', 'b']);
      assert.deepEqual(asked({ type: 't3' }), []);
      assert.deepEqual(asked({ capability: 'ocr' }), ['a', 'c']);
      assert.deepEqual(asked({ capability: 'none' }), []);
      assert.deepEqual(asked({ type: 't1', capability: 'ocr' }), ['a']);
      assert.deepEqual(asked({ online: true }), ['a']);
      assert.deepEqual(asked({ online: false }), ['b', 'c']);
      directory.put(record('a', { agentType: 't2', capabilities: ['sum'] }), 0);
      assert.deepEqual(asked({ type: 't1' }), ['b']);
      assert.deepEqual(asked({ capability: 'ocr' }), ['c']);
      assert.deepEqual(asked({ type: 't2', capability: 'sum' }), ['a']);
    });

    it('clamps the limit and accepts any cursor', () => {
      const directory = new Directory();
      for (let i = 0; i < MAX_PAGE + 5; i++) directory.put(record(`a${i}`), 0);
      for (const [limit, length] of [
        [0, 1],
        [-3, 1],
        [Number.NaN, 1],
        [2.9, 2],
        [1e9, MAX_PAGE],
      ]) {
        assert.equal(directory.query({}, null, limit).records.length, length);
      }
      assert.deepEqual(directory.query({}, 'zzz', 10), { records: [], cursor: null });
      assert.equal(directory.query({}, '', 10).records.length, 10);
      assert.deepEqual(ids(directory.query({ id: 'a1' }, 'a1', 10).records), []);
    });

    it('bounds the records that one call scans', () => {
      const directory = new Directory();
      for (let i = 0; i < MAX_SCAN + 10; i++) directory.put(record(`a${String(i).padStart(6, '0')}`), 0);
      directory.put(record('z', { state: 'suspect' }), 0);
      const first = directory.query({ online: false }, null, 10);
      assert.deepEqual(first.records, []);
      assert.equal(first.cursor, `a${String(MAX_SCAN - 1).padStart(6, '0')}`);
      assert.deepEqual(ids(directory.query({ online: false }, first.cursor, 10).records), ['z']);
      directory.put(record('zz', { capabilities: ['rare'] }), 0);
      const both = [
        { type: 'agent', capability: 'rare' },
        { type: 'rare', capability: 'agent' },
      ];
      assert.deepEqual(ids(directory.query(both[0], null, 10).records), ['zz'], 'the shorter list is walked');
      for (const { agentId } of all(directory, {}, MAX_PAGE)) {
        directory.put(
          record(agentId, { agentType: agentId === 'zz' ? 'rare' : 'agent', capabilities: ['agent'] }),
          0,
        );
      }
      assert.deepEqual(ids(directory.query(both[1], null, 10).records), ['zz'], 'the shorter list is walked');
    });

    it('pages in order over thousands of records, added in any order', () => {
      const directory = new Directory();
      const names = Array.from({ length: 3000 }, (_, i) => `a${(i * 1789) % 3000}`);
      for (const name of names) directory.put(record(name), 0);
      assert.deepEqual(ids(all(directory, { type: 'agent' }, 7)), [...names].sort());
      for (const name of names.slice(0, 2000)) forget(directory, name);
      assert.deepEqual(ids(all(directory, {}, 100)), names.slice(2000).sort());
    });

    it('lists each remaining agent exactly once while others come and go', async () => {
      const name = fc.integer({ min: 0, max: 30 }).map((i) => `a${i}`);
      await fc.assert(
        fc.property(
          fc.uniqueArray(name),
          fc.array(fc.tuple(fc.boolean(), name, fc.constantFrom('x', 'y')), { maxLength: 60 }),
          fc.integer({ min: 1, max: 5 }),
          (present, changes, limit) => {
            const directory = new Directory();
            for (const id of present) directory.put(record(id, { capabilities: ['x'] }), 0);
            const stayed = new Set(present);
            let next = 0;
            const seen = ids(
              all(directory, { capability: 'x' }, limit, () => {
                for (const [put, id, capability] of changes.slice(next, next + 4)) {
                  if (put) directory.put(record(id, { capabilities: [capability] }), 0);
                  else forget(directory, id);
                  if (!put || capability !== 'x') stayed.delete(id);
                }
                next += 4;
              }),
            );
            assert.deepEqual(seen, [...new Set(seen)].sort());
            for (const id of stayed) assert.ok(seen.includes(id), `${id} was not shown`);
          },
        ),
        { numRuns: 300 },
      );
    });
  });

  describe('bounds', () => {
    it('keeps a limited number of offline records, the latest', () => {
      const directory = new Directory({ offlineCapacity: 2 });
      for (const id of ['a', 'b', 'c', 'd']) directory.put(record(id), 0);
      for (const id of ['b', 'a', 'c']) directory.put(record(id, { state: 'offline' }), 0);
      assert.deepEqual(ids(all(directory, {}, 10)), ['a', 'c', 'd']);
      assert.deepEqual([directory.size, directory.offline], [3, 2]);
      assert.deepEqual(ids(remove(directory, 'n1', null, 0)), ['d']);
      assert.deepEqual(ids(all(directory, {}, 10)), ['c', 'd']);
    });

    it('expires offline records by the time since the first report', () => {
      const directory = new Directory({ offlineAge: 100 });
      directory.put(record('a', { state: 'offline' }), 1000);
      directory.put(record('b'), 1000);
      directory.put(record('b', { state: 'offline' }), 1050);
      directory.put(record('c'), 1000);
      directory.put(record('c', { state: 'offline' }), 1000);
      directory.put(record('c'), 1001);
      directory.put(record('a', { state: 'offline' }), 1090);
      assert.equal(directory.expire(1099), 0);
      assert.equal(directory.expire(1100), 1);
      assert.deepEqual(ids(all(directory, {}, 10)), ['b', 'c']);
      directory.put(record('b', { state: 'offline' }), 1149);
      assert.equal(directory.expire(1150), 1);
      assert.equal(directory.expire(1e9), 0);
      assert.deepEqual(ids(all(directory, {}, 10)), ['c']);
    });

    it('restarts the age for a new session', () => {
      const directory = new Directory({ offlineAge: 100 });
      directory.put(record('a', { state: 'offline' }), 1000);
      directory.put(record('a', { state: 'offline', session: 'next', epoch: 2 }), 1050);
      assert.equal(directory.expire(1149), 0);
      assert.equal(directory.expire(1150), 1);
    });

    it('evicts the longest-offline agent, and refuses new agents when none is offline', () => {
      const directory = new Directory({ capacity: 2 });
      directory.put(record('a'), 0);
      directory.put(record('b', { state: 'offline' }), 0);
      assert.equal(directory.put(record('c'), 0), 'added');
      assert.equal(directory.put(record('d'), 0), 'full');
      assert.equal(directory.put(record('a', { epoch: 2 }), 0), 'replaced');
      assert.deepEqual(ids(all(directory, {}, 10)), ['a', 'c']);
    });
  });

  it('marks and reports the agents of a dead shard or node as offline', () => {
    const directory = new Directory();
    directory.put(record('a'), 0);
    directory.put(record('b', { shard: 1 }), 0);
    directory.put(record('c', { node: 'n2' }), 0);
    directory.put(record('d', { state: 'offline' }), 0);
    directory.put(record('e', { state: 'suspect' }), 0);
    directory.put(record('f'), 0);
    directory.put(record('f', { node: 'n2', epoch: 2 }), 0);
    const gone = remove(directory, 'n1', 0, 9);
    assert.deepEqual(ids(gone), ['a', 'e']);
    assert.ok(gone.every((found) => found.state === 'offline' && found.since === 9000));
    assert.deepEqual(ids(remove(directory, 'n1', null, 9)), ['b']);
    assert.deepEqual(remove(directory, 'n9', null, 9), []);
    assert.deepEqual(ids(all(directory, { online: true }, 10)), ['c', 'f']);
  });

  it('agrees with a plain map under random operations', async () => {
    const states = fc.constantFrom<AgentState>('online', 'suspect', 'offline');
    const name = fc.constantFrom('a', 'b', 'c', 'd', 'e', 'f');
    const arbitraryRecord = fc
      .tuple(
        name,
        fc.constantFrom('t1', 't2'),
        fc.subarray(['x', 'y']),
        fc.constantFrom('n1', 'n2'),
        fc.nat(1),
        states,
        fc.constantFrom('s1', 's2'),
        fc.nat(2),
      )
      .map(([agentId, agentType, capabilities, node, shard, state, session, epoch]) =>
        record(agentId, { agentType, capabilities, node, shard, state, session, epoch }),
      );
    const step = fc.oneof(
      { weight: 4, arbitrary: arbitraryRecord },
      fc.record({ node: fc.constantFrom('n1', 'n2'), is: fc.constantFrom('gone', 'silent') }),
      fc.constant('expire' as const),
    );
    const rank = (r: AgentRecord) => `${r.epoch} ${r.node} ${r.shard}`;
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 80 }), (steps) => {
        const directory = new Directory();
        const model = new Map<string, AgentRecord>();
        for (const change of steps) {
          if (change === 'expire') {
            directory.expire(1e9);
            for (const [id, { state }] of model) if (state === 'offline') model.delete(id);
          } else if ('is' in change) {
            const { node, is } = change;
            if (is === 'gone')
              for (const found of remove(directory, node, 0, 0)) model.set(found.agentId, found);
            else {
              atOnce(directory.suspect(node, 0));
              for (const [id, known] of model)
                if (known.node === node && known.state === 'online')
                  model.set(id, { ...known, state: 'suspect', since: 0 });
            }
          } else {
            const known = model.get(change.agentId);
            const expected =
              known === undefined
                ? 'added'
                : rank(change) < rank(known) && !revives(change, known)
                  ? 'stale'
                  : 'replaced';
            assert.equal(directory.put(change, 0), expected);
            if (expected !== 'stale') model.set(change.agentId, change);
          }
          assert.equal(directory.size, model.size);
          const offline = [...model.values()].filter((found) => found.state === 'offline');
          assert.equal(directory.offline, offline.length);
        }
        const sorted = [...model.values()].sort((a, b) => (a.agentId < b.agentId ? -1 : 1));
        for (const type of [null, 't1', 't2']) {
          for (const capability of [null, 'x', 'y']) {
            const expected = sorted.filter(
              (found) =>
                (type === null || found.agentType === type) &&
                (capability === null || found.capabilities.includes(capability)),
            );
            assert.deepEqual(all(directory, { type, capability }, 2), expected);
          }
        }
        remove(directory, 'n1', null, 0);
        remove(directory, 'n2', null, 0);
        assert.equal(directory.expire(1e9), model.size);
        assert.deepEqual(directory, new Directory());
      }),
      { numRuns: 300 },
    );
  });

  it('takes an older session elsewhere while the agents of a lost node are still being marked', () => {
    const directory = new Directory();
    for (const id of ['a', 'b']) directory.put(record(id, { epoch: 5 }), 0);
    const steps = directory.removeNodeShard('n1', null, 0, () => {});
    steps.next();
    assert.equal(directory.put(record('b', { node: 'n2', session: 'older' }), 0), 'replaced');
    atOnce(steps);
    assert.deepEqual([directory.get('a')?.state, directory.get('b')?.state], ['offline', 'online']);
  });
});

function revives(change: AgentRecord, known: AgentRecord): boolean {
  return known.state === 'offline' && change.state !== 'offline' && known.node !== change.node;
}
