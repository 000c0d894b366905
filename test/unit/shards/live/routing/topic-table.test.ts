import assert from 'node:assert/strict';
import { mock } from 'node:test';
import * as fc from 'fast-check';
import { matches } from '../../../../../lib/topics/topic.js';
import { type Topic, TopicTable } from '../../../../../shards/live/routing/topic-table.js';

type Route = { to: string };

/** Notes each topic whose index goes to another. */
class WatchedTable extends TopicTable<Route> {
  readonly evicted: string[] = [];
  readonly #byIndex: Topic[] = [];

  override add(text: string): Topic | null {
    const topic = super.add(text);
    if (topic === null) return null;
    const former = this.#byIndex[topic.index] ?? topic;
    if (former !== topic) this.evicted.push(former.text);
    this.#byIndex[topic.index] = topic;
    return topic;
  }
}

function table(capacity: number): { topics: TopicTable<Route>; evicted: string[] } {
  const topics = new WatchedTable(capacity);
  return { topics, evicted: topics.evicted };
}

function added(topics: TopicTable<Route>, text: string): Topic {
  const topic = topics.add(text);
  assert.ok(topic !== null);
  return topic;
}

describe('TopicTable', () => {
  it('encodes a topic once, when its bytes are first needed', () => {
    const encode = mock.method(TextEncoder.prototype, 'encode');
    const topic = added(table(3).topics, 'a.b');
    const atFirst = encode.mock.callCount();
    encode.mock.restore();
    assert.equal(atFirst, 0);
    assert.equal(topic.bytes, topic.bytes);
  });

  it('hands out topics with bytes and a dense index', () => {
    const { topics } = table(3);
    const first = added(topics, 'a.é');
    assert.equal(first.text, 'a.é');
    assert.deepEqual(first.bytes, new TextEncoder().encode('a.é'));
    assert.deepEqual([first.index, added(topics, 'b').index, added(topics, 'c').index], [0, 1, 2]);
    assert.equal(topics.add('a.é'), first);
    assert.equal(topics.get('a.é'), first);
    assert.equal(topics.get('a'), undefined);
    assert.equal(topics.size, 3);
    assert.equal(topics.capacity, 3);
  });

  it('refuses an invalid capacity', () => {
    for (const capacity of [0, -1, 1.5, Number.NaN]) {
      assert.throws(() => new TopicTable<Route>(capacity), RangeError);
    }
  });

  it('evicts the least recently used topic, and reuses its index', () => {
    const { topics, evicted } = table(3);
    const [, b] = ['a', 'b', 'c'].map((text) => added(topics, text));
    topics.get('a');
    topics.setRoute(b, { to: 'x' });
    assert.equal(added(topics, 'd').index, 1);
    assert.deepEqual(evicted, ['b']);
    assert.equal(topics.get('b'), undefined);
    assert.deepEqual([b.index, topics.routeOf(b)], [-1, null]);
    added(topics, 'e');
    assert.deepEqual(evicted, ['b', 'c']);
  });

  it('keeps the routes of an evicted topic and of the heir of its index apart', () => {
    const { topics } = table(1);
    const evicted = added(topics, 'a');
    topics.setRoute(evicted, { to: 'a' });
    const heir = added(topics, 'b');
    topics.setRoute(evicted, { to: 'late' });
    assert.equal(topics.routeOf(heir), null);
    topics.setRoute(heir, { to: 'b' });
    assert.equal(topics.routeOf(evicted), null);
    assert.equal(topics.invalidateAll(), 1);
  });

  it('counts hits as use', () => {
    const { topics, evicted } = table(2);
    added(topics, 'a').hits++;
    added(topics, 'b');
    added(topics, 'c');
    assert.deepEqual(evicted, ['b']);
  });

  it('finds a victim even when all are in use', () => {
    const { topics, evicted } = table(2);
    for (const text of ['a', 'b']) {
      added(topics, text).hits++;
      topics.get(text);
    }
    added(topics, 'c');
    assert.deepEqual(evicted, ['a']);
  });

  it('forgets the levels of evicted topics', () => {
    const { topics } = table(2);
    for (let i = 0; i < 100; i++) added(topics, `a${i}.b.c${i}`);
    const { root } = topics as unknown as { root: { children: Map<string, object> } };
    assert.deepEqual([...root.children.keys()], ['a98', 'a99']);
  });

  it('keeps pinned topics', () => {
    const { topics, evicted } = table(2);
    const a = added(topics, 'a');
    const b = added(topics, 'b');
    for (const topic of [b, b]) topics.pin(topic);
    added(topics, 'c');
    assert.deepEqual(evicted, ['a']);
    topics.pin(a);
    assert.equal(a.pinned, false);
    topics.pin(added(topics, 'd'));
    assert.deepEqual(evicted, ['a', 'c']);
    assert.equal(topics.add('e'), null);
    assert.equal(topics.add('b'), b);
    assert.ok(b.pinned);
  });

  it('clears by pattern, and reserved topics only by their own name', () => {
    const { topics } = table(10);
    const all = ['a', 'a.b', 'a.b.c', 'x.b', '_agent.b'].map((text) => added(topics, text));
    const cleared = (pattern: string): string[] => {
      for (const topic of all) topics.setRoute(topic, { to: topic.text });
      const count = pattern === '' ? topics.invalidateAll() : topics.invalidate(pattern);
      const gone = all.filter((topic) => topics.routeOf(topic) === null).map((topic) => topic.text);
      assert.equal(count, gone.length);
      return gone;
    };
    assert.deepEqual(cleared('a.b'), ['a.b']);
    assert.deepEqual(cleared('a.*'), ['a.b']);
    assert.deepEqual(cleared('a.**'), ['a', 'a.b', 'a.b.c']);
    assert.deepEqual(cleared('**.b'), ['a.b', 'x.b']);
    assert.deepEqual(cleared('**'), ['a', 'a.b', 'a.b.c', 'x.b']);
    assert.deepEqual(cleared('_agent.*'), ['_agent.b']);
    assert.deepEqual(cleared('_agent.b'), ['_agent.b']);
    assert.deepEqual(cleared('none.*'), []);
    assert.deepEqual(cleared('none'), []);
    assert.deepEqual(cleared(''), ['a', 'a.b', 'a.b.c', 'x.b', '_agent.b']);
    assert.equal(topics.invalidateAll(), 0);
  });

  it('walks many ** over deep topics in one pass', () => {
    const { topics } = table(16);
    for (let levels = 1; levels <= 16; levels++) {
      topics.setRoute(added(topics, new Array(levels).fill('a').join('.')), { to: 'x' });
    }
    assert.equal(topics.invalidate(new Array(8).fill('**.b').join('.')), 0);
    assert.equal(topics.invalidate('**.a.**.a.**.a'), 14);
    assert.equal(topics.invalidate(new Array(16).fill('**').join('.')), 2);
  });

  it('keeps its bound, evictions and routes right under random operations', async () => {
    const level = fc.constantFrom('a', 'b', '_c');
    // Few enough texts that most steps meet a known one.
    const some = [
      'a',
      'b',
      '_c',
      'a.a',
      'a.b',
      'b.a',
      'b._c',
      '_c.a',
      'a.a.a',
      'a.b.a',
      'b.b.b',
      '_c.a.b',
      'a.a.b.b',
    ];
    const text = fc.constantFrom(...some);
    const wild = fc.oneof(level, fc.constantFrom('*', '**'));
    const pattern = fc.array(wild, { minLength: 1, maxLength: 5 }).map((levels) => levels.join('.'));
    const step = fc.oneof(
      { weight: 4, arbitrary: fc.tuple(fc.constant('add' as const), text) },
      { weight: 3, arbitrary: fc.tuple(fc.constant('invalidate' as const), pattern) },
      fc.tuple(fc.constantFrom('get' as const, 'hit' as const, 'pin' as const), text),
    );
    await fc.assert(
      fc.property(fc.integer({ min: 1, max: 12 }), fc.array(step, { maxLength: 120 }), (capacity, steps) => {
        const model = new Map<string, Topic>();
        const idle = (topic: Topic) => !topic.pinned && !topic.touched && topic.hits === topic.hitsSeen;
        const topics = new TopicTable<Route>(capacity);
        for (const [what, argument] of steps) {
          const known = model.get(argument);
          if (what === 'add') {
            const idleBefore = [...model.values()].filter(idle).length;
            const topic = topics.add(argument);
            for (const victim of [...model.values()].filter(({ index }) => index < 0)) {
              assert.ok(!victim.pinned);
              if (idleBefore > 0) assert.ok(idle(victim), 'a used topic went before an idle one');
              model.delete(victim.text);
            }
            if (topic === null) {
              assert.ok(model.size === capacity && [...model.values()].every((other) => other.pinned));
            } else {
              assert.ok(known === undefined || topic === known);
              if (topics.routeOf(topic) === null) topics.setRoute(topic, { to: argument });
              model.set(argument, topic);
            }
          } else if (what === 'invalidate') {
            let expected = 0;
            const before = new Map([...model].map(([name, topic]) => [name, topics.routeOf(topic)]));
            for (const [name, route] of before) if (route !== null && matches(argument, name)) expected++;
            assert.equal(topics.invalidate(argument), expected);
            for (const [name, topic] of model) {
              assert.equal(topics.routeOf(topic), matches(argument, name) ? null : before.get(name));
            }
          } else if (what === 'get') {
            assert.equal(topics.get(argument), known);
          } else if (known !== undefined) {
            if (what === 'hit') known.hits++;
            else topics.pin(known);
          }
          assert.equal(topics.size, model.size);
          assert.ok(model.size <= capacity);
          const places = [...model.values()].map((topic) => topic.index).sort((a, b) => a - b);
          assert.deepEqual(places, [...places.keys()]);
        }
        for (const topic of model.values()) assert.equal(topics.get(topic.text), topic);
      }),
      { numRuns: 400 },
    );
  });

  it('drops all routes at once instead of walking many topics', () => {
    const { topics } = table(1000);
    const all = Array.from({ length: 1000 }, (_, i) => added(topics, `a.${i}`));
    for (const topic of all) topics.setRoute(topic, { to: 'old' });
    assert.equal(topics.invalidate('b.**'), 0);
    assert.equal(topics.invalidate('**.999'), 1000);
    topics.setRoute(all[0], { to: 'new' });
    assert.deepEqual(
      all.flatMap((topic) => topics.routeOf(topic) ?? []),
      [{ to: 'new' }],
    );
    assert.equal(topics.invalidate('a.0'), 1);
  });

  it('evicts without a full scan when every topic was recently used', () => {
    const { topics, evicted } = table(5000);
    const all = Array.from({ length: 5000 }, (_, i) => topics.add(`t.${i}`)!);
    for (const { text } of all) topics.get(text);
    topics.add('new');
    assert.equal(evicted.length, 1);
    assert.ok(all.filter(({ touched }) => touched).length > 3000);
  });
});
