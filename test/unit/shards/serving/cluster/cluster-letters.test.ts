import assert from 'node:assert/strict';
import { join } from 'node:path';
import { mock } from 'node:test';
import type { BrokerConfig } from '../../../../../lib/config/index.js';
import type { LetterPage, LetterSummary } from '../../../../../lib/dead-letter.js';
import { RecordKind } from '../../../../../shards/base/links/links.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { expectAnswer } from '../../../../../shards/serving/admin/answers.js';
import { Fragments } from '../../../../../shards/serving/cluster/fragments.js';
import { RelayWriter } from '../../../../../shards/serving/cluster/node-messages.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { Cluster, frameOf, type Node } from '../../cluster.js';
import { ALL, addLetter, EVERY, Subscriber, spec } from '../../two-shards.js';

const KIB = 1024;
/** The time limit of a query to another node (ms). */
const TIMEOUT = 10_000;

describe('dead letters of a cluster', () => {
  let dir = '';
  let cluster: Cluster;

  beforeEach(() => {
    dir = tempDir('letters');
    cluster = new Cluster();
  });
  afterEach(() => {
    mock.timers.reset();
    for (const { shards } of cluster.nodes) for (const { mailboxes } of shards) mailboxes.close();
  });

  /** Starts nodes with two shards each and the smallest allowed frames. */
  async function begin(names: string[], settings: Partial<BrokerConfig> = {}): Promise<Node[]> {
    for (const name of names)
      await cluster.add(name, 2, { maxPayload: 16 * KIB, dataDir: join(dir, name), ...settings });
    for (const [i, name] of names.entries())
      for (const other of names.slice(i + 1)) cluster.link(name, other);
    await cluster.run();
    return cluster.nodes;
  }

  async function answered<T>(question: Promise<T>): Promise<T> {
    let done = false;
    const end = (): void => {
      done = true;
    };
    question.then(end, end);
    while (!done) await cluster.run();
    return question;
  }

  /** Creates a dead letter on that shard. */
  function die(node: Node, slot: number, payload: string, mailbox = 'agent:x', topic = 'work.x'): void {
    addLetter(node.shards[slot], mailbox, topic, frameOf(1, topic, 1, 'p', 2, payload));
  }

  async function list({ shards }: Node, slot = 0): Promise<LetterPage> {
    return answered(shards[slot].deadLetterAdmin.list(EVERY, null, 100));
  }

  const keptBy = ({ shards }: Node) => shards.map(({ mailboxes }) => mailboxes.letters.size);

  /** Creates a group with its home on that node, and a consumer on `at`. */
  async function groupOn(
    home: Node,
    at: Node,
    slot: number,
  ): Promise<{ topic: string; name: string; sink: Subscriber }> {
    const { session, sink } = at.agentWith(new Subscriber(), 'consumer', slot);
    for (let n = 0; ; n++) {
      await answered(at.shards[slot].consuming.consume(session, spec(session, 'g', `work${n}.*`)));
      const name = `group:g:work${n}.*`;
      if (at.gateway.mailboxes.table.named(name)?.notice.node === home.name)
        return { topic: `work${n}.x`, name, sink };
    }
  }

  describe('within the scope of an admin', () => {
    const scope = { agentId: 'red-ops', lists: [['red.**']] };

    it('give no cursor at a foreign letter, when a search takes several rounds', async () => {
      const [a] = await begin(['a']);
      die(a, 0, '', 'agent:x', 'red.x');
      for (let i = 0; i < 3; i++) die(a, 0, '', 'agent:x', 'blue.x');
      const { letters } = a.shards[0].mailboxes;
      // Each round looks at one letter, instead of a hundred thousand.
      const select = letters.select.bind(letters);
      letters.select = (filter, before, take) => {
        let looks = 0;
        return select(filter, before, (letter) => looks++ === 0 && take(letter));
      };
      const page = await answered(a.shards[0].deadLetterAdmin.list(EVERY, null, 10, scope));
      assert.deepEqual([page.letters.map(({ topic }) => topic), page.cursor], [['red.x'], null]);
    });
  });

  it('travel to and from another node as bytes', async () => {
    const [a, b] = await begin(['a', 'b']);
    const { name, topic, sink } = await groupOn(a, a, 0);
    const payload = '"quoted" '.repeat(1600);
    die(b, 0, payload, name, topic);
    const [{ id }] = (await list(a)).letters;
    let plain = 0;
    cluster.onBatch = (_from, _to, batch) => {
      if (Buffer.from(batch).includes(payload)) plain++;
    };
    assert.equal((await answered(a.shards[0].deadLetterAdmin.show(id))).data, payload);
    await answered(a.shards[0].deadLetterAdmin.replay(ALL));
    assert.deepEqual([sink.texts, plain], [[payload], 2]);
  });

  it('count as replayed only when the copy of their mailbox has them too', async () => {
    const [a, b, c] = await begin(['a', 'b', 'c'], { meshPort: 0, replicas: 2 });
    const { name, topic, sink } = await groupOn(b, a, 0);
    const copies = () =>
      [a, c].flatMap(({ shards }) =>
        shards.flatMap(({ mailboxes }) =>
          [...mailboxes.relocation.copies.all()]
            .filter(({ record }) => record.name === name)
            .map(({ byOffset }) => byOffset.size),
        ),
      );
    die(b, 0, 'again', name, topic);
    while (keptBy(b)[0] === 0) await cluster.run();
    assert.deepEqual(copies(), [0]);
    assert.equal((await answered(b.shards[1].deadLetterAdmin.replay(ALL))).done, 1);
    assert.deepEqual([copies(), sink.texts], [[1], ['again']]);
  });

  it('are listed from any shard, newest first, without gaps or repeats between pages', async () => {
    const nodes = await begin(['a', 'b', 'c']);
    // Many letters share a millisecond, and one node has more than fit into one answer.
    for (let i = 0; i < 30; i++) for (const node of nodes) for (const slot of [0, 1]) die(node, slot, `${i}`);
    for (let i = 0; i < 200; i++) die(nodes[1], 1, '', 'agent:x', `"${'語'.repeat(80)}"`);
    for (const [i, limit] of [
      [0, 7],
      [1, 100],
      [2, 500],
    ]) {
      const seen: LetterSummary[] = [];
      let cursor: string | null = null;
      do {
        const page: LetterPage = await answered(
          nodes[i].shards[i % 2].deadLetterAdmin.list(EVERY, cursor, limit),
        );
        assert.ok(page.letters.length <= limit);
        assert.deepEqual(page.missing, []);
        seen.push(...page.letters);
        cursor = page.cursor;
      } while (cursor !== null);
      assert.equal(seen.length, 380);
      assert.equal(new Set(seen.map(({ id }) => id)).size, 380);
      const numbers = seen.map(({ id }) => Number(/-(\d+)@[abc]$/.exec(id)?.[1]));
      assert.deepEqual(
        numbers,
        numbers.toSorted((x, y) => y - x),
      );
    }
  });

  it('are shown and purged by an id that is valid on every node', async () => {
    const [a, b, c] = await begin(['a', 'b', 'c']);
    const text = `"${'語'.repeat(5000)}"`;
    die(b, 1, text);
    const [{ id }] = (await list(a)).letters;
    assert.match(id, /^1-\d+@b$/);
    for (const { shards } of [a, b, c])
      for (const { deadLetterAdmin } of shards) {
        const letter = await answered(deadLetterAdmin.show(id));
        assert.deepEqual([letter.id, letter.data], [id, text]);
      }
    const bare = id.replace('@b', '');
    assert.equal((await answered(b.shards[0].deadLetterAdmin.show(bare))).id, id);
    await assert.rejects(answered(a.shards[0].deadLetterAdmin.show(bare)), { code: 'NOT_FOUND' });
    await assert.rejects(answered(a.shards[0].deadLetterAdmin.show('7-1@b')), { code: 'NOT_FOUND' });
    await assert.rejects(answered(a.shards[0].deadLetterAdmin.show(`${bare}@nobody`)), {
      code: 'MAILBOX_UNAVAILABLE',
    });
    const count = await answered(c.shards[1].deadLetterAdmin.purge({ id }));
    assert.deepEqual(count, { done: 1, refused: [], cursor: null, missing: [] });
    await assert.rejects(answered(a.shards[0].deadLetterAdmin.show(id)), { code: 'NOT_FOUND' });
    for (const node of [a, b, c]) die(node, 0, '');
    assert.equal((await answered(a.shards[1].deadLetterAdmin.purge(ALL))).done, 3);
    assert.deepEqual([a, b, c].map(keptBy), Array(3).fill([0, 0]));
  });

  for (const home of [0, 1, 2])
    it(`are replayed into a mailbox on any node: mailbox on ${'abc'[home]}, letter on b, request on a`, async () => {
      const nodes = await begin(['a', 'b', 'c']);
      const [a, b, c] = nodes;
      const { name, topic, sink } = await groupOn(nodes[home], c, 1);
      const text = 'x'.repeat(15 * KIB);
      for (const slot of [0, 1]) die(b, slot, `${slot}${text}`, name, topic);
      // The letter's mailbox was removed, so it goes to all mailboxes that match its topic.
      die(b, 0, 'heirless', 'group:gone:none.*', topic);
      die(b, 0, 'lost', 'group:gone:none.*', 'none.x');
      const { done, refused, cursor, missing } = await answered(a.shards[0].deadLetterAdmin.replay(ALL));
      assert.deepEqual([done, cursor, missing], [3, null, []]);
      assert.deepEqual(
        refused.map(({ id, code }) => [id.replace(/\d{5,}/, 'n'), code]),
        [['0-n@b', 'NO_MAILBOX']],
      );
      await cluster.run();
      assert.deepEqual(sink.texts.toSorted(), [`0${text}`, `1${text}`, 'heirless']);
      assert.ok(sink.got.every(({ repeated }) => repeated));
      assert.deepEqual(keptBy(b), [1, 0]);
    });

  it('stay in place while their mailbox is on an unlinked node', async () => {
    const [a, b] = await begin(['a', 'b']);
    const { name, topic, sink } = await groupOn(a, b, 0);
    die(b, 0, 'x', name, topic);
    cluster.cut('a', 'b');
    const { done, refused } = await answered(b.shards[1].deadLetterAdmin.replay(ALL));
    assert.deepEqual([done, refused.map(({ code }) => code)], [0, ['MAILBOX_UNAVAILABLE']]);
    cluster.link('a', 'b');
    await cluster.run();
    assert.equal((await answered(a.shards[1].deadLetterAdmin.replay(ALL))).done, 1);
    await cluster.run();
    assert.deepEqual(sink.texts, ['x']);
  });

  it('are safe from queries of a later version: the gateway does not pass them on', async () => {
    const [a, b] = await begin(['a', 'b']);
    die(b, 0, 'one');
    const { mailboxes } = a.gateway;
    const { counters } = b.gateway.exchange;
    const heard = mock.method(b.shards[0].queries, 'heard').mock;
    const other = mock.method(b.shards[1].queries, 'heard').mock;
    const place = { node: 'b', slot: 0, number: 1 };
    const fragments = new Fragments(RecordKind.query, new RelayWriter(), 65_536, () => {});
    const strange = [
      null,
      7,
      {},
      { ask: 5, answer: null },
      { ask: { op: 'toString' }, answer: null },
      { ask: { op: 'burn', place }, answer: null },
      { ask: { op: 'list', filter: null, cursor: null, limit: 1 }, answer: null },
      { ask: { op: 'show', place: { ...place, slot: '0' } }, answer: null },
      { ask: null, answer: { op: 'list', page: { letters: [{}], cursor: null, missing: [] } } },
    ];
    for (const [i, said] of strange.entries()) {
      const before = counters[C.protocolErrors];
      const piece = JSON.stringify({
        envelope: said && typeof said === 'object' ? { slot: 0, ref: i, ...said } : said,
      });
      fragments.send(mailboxes.connected('b')!, Buffer.from(piece));
      await cluster.run();
      assert.equal(counters[C.protocolErrors], before + 1, piece);
    }
    assert.equal(heard.callCount() + other.callCount(), 0);
    assert.equal((await list(a)).letters.length, 1);
  });

  it('are listed with the names of the shards and nodes that did not answer', async () => {
    const [a, b, c] = await begin(['a', 'b', 'c']);
    for (const node of [a, b, c]) for (const slot of [0, 1]) die(node, slot, '');
    const [{ id }] = (await list(b)).letters.filter(({ id: any }) => any.endsWith('@b'));

    // A shard of another node dies.
    b.wires.kill(1);
    b.shards[0].peerDown(1, 1);
    b.gateway.peerDown(1, 1);
    await cluster.run();
    const without = await list(a);
    assert.deepEqual([without.letters.length, without.missing], [5, ['1@b']]);
    assert.deepEqual(
      (
        await answered(
          c.shards[0].deadLetterAdmin.purge({ filter: { ...EVERY, mailbox: '-' }, cursor: null }),
        )
      ).missing,
      ['1@b'],
    );

    cluster.cut('a', 'b');
    const apart = await list(a);
    assert.deepEqual([apart.letters.length, apart.missing], [4, ['b']]);
    await assert.rejects(answered(a.shards[0].deadLetterAdmin.show(id)), { code: 'MAILBOX_UNAVAILABLE' });

    // The query does not wait for a suspect node.
    cluster.way('a', 'c').stuck = true;
    cluster.tellState('c', 'suspect');
    assert.deepEqual((await list(a)).missing, ['b', 'c']);

    a.killGateway();
    const alone = await list(a);
    assert.deepEqual([alone.letters.length, alone.missing], [2, ['*']]);
  });

  it('are reported missing for a stopped node only if that node has any', async () => {
    const [a, b, c] = await begin(['a', 'b', 'c']);
    for (const node of [a, c]) die(node, 1, '');
    for (const { name, shards, gateway, wires } of [b, c]) {
      for (const shard of shards) shard.close();
      await cluster.run();
      for (const slot of shards.keys()) {
        wires.kill(slot);
        gateway.peerDown(slot, 1);
      }
      await cluster.run();
      cluster.tellState(name, 'left');
      for (const other of cluster.nodes) if (other.name !== name) cluster.cut(name, other.name);
    }
    const { letters, missing } = await list(a);
    assert.deepEqual([letters.length, missing], [1, ['c']]);
    assert.deepEqual((await answered(a.shards[1].deadLetterAdmin.purge(ALL))).missing, ['c']);
    // The node returns and is killed, so its letters are unknown.
    await b.restartGateway();
    cluster.link('a', 'b');
    await cluster.run();
    cluster.cut('a', 'b');
    cluster.tellState('b', 'dead');
    assert.deepEqual((await list(a)).missing, ['b', 'c']);
  });

  it('do not decide whether a stopped node is missing from a list of tasks', async () => {
    const [a, b] = await begin(['a', 'b']);
    await groupOn(b, a, 0);
    const query = { op: 'task-list', filter: {}, cursor: null, limit: 1, room: 8192, owner: null } as const;
    const tasks = async () => expectAnswer(await answered(a.shards[0].queries.all(query)), 'task-list').page;
    for (const shard of b.shards) shard.close();
    await assert.rejects(tasks(), { code: 'MAILBOX_UNAVAILABLE' });
    for (const slot of b.shards.keys()) {
      b.wires.kill(slot);
      b.gateway.peerDown(slot, 1);
    }
    await cluster.run();
    cluster.tellState('b', 'left');
    cluster.cut('a', 'b');
    assert.deepEqual((await tasks()).missing, ['b']);
  });

  it('are listed without a silent node once the time limit has passed', async () => {
    const [a, b] = await begin(['a', 'b']);
    for (const node of [a, b]) die(node, 0, '');
    mock.timers.enable({ apis: ['setTimeout'] });
    cluster.way('b', 'a').stuck = true;
    const asked = a.shards[0].deadLetterAdmin.list(EVERY, null, 10);
    await cluster.run();
    mock.timers.tick(TIMEOUT - 1);
    let done = false;
    asked.then(() => {
      done = true;
    });
    await cluster.run();
    assert.equal(done, false);
    mock.timers.tick(1);
    assert.deepEqual([(await asked).letters.length, (await asked).missing], [1, ['b']]);
    // A late answer is not mistaken for the answer to another query.
    cluster.way('b', 'a').stuck = false;
    const [{ id }] = (await list(b)).letters;
    assert.equal((await answered(a.shards[0].deadLetterAdmin.show(id))).id, id);
  });

  it('queue only a bounded amount of answers for a node that does not read', async () => {
    const [a, b] = await begin(['a', 'b']);
    for (let i = 0; i < 300; i++) die(b, 0, '', 'agent:x', 't'.repeat(250));
    mock.timers.enable({ apis: ['setTimeout'] });
    cluster.way('b', 'a').stuck = true;
    // Each answer has 64 KiB.
    const asked = Array.from({ length: 150 }, () => a.shards[0].deadLetterAdmin.list(EVERY, null, 500));
    do await cluster.run();
    while (!b.shards[0].exchange.chores.isIdle);
    await cluster.run();
    cluster.way('b', 'a').stuck = false;
    await cluster.run();
    mock.timers.tick(TIMEOUT);
    const pages = await Promise.all(asked);
    const whole = pages.filter(({ missing }) => missing.length === 0).length;
    assert.ok(whole > 50 && whole < 70, `${whole}`);
  });

  it('come only from nodes that keep a journal', async () => {
    const [a] = await begin(['a']);
    const b = await cluster.add('b', 2);
    cluster.link('a', 'b');
    await cluster.run();
    die(a, 1, '');
    for (const node of [a, b]) {
      const { letters, missing } = await list(node);
      assert.deepEqual([letters.length, missing], [1, []]);
    }
    await answered(b.shards[0].deadLetterAdmin.purge(ALL));
    cluster.cut('a', 'b');
    assert.deepEqual((await list(b)).missing, ['a']);
  });
});
