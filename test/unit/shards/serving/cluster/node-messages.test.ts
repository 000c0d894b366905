import assert from 'node:assert/strict';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { FlowbusError } from '../../../../../lib/errors.js';
import { BatchReader, Found } from '../../../../../lib/wire/batch.js';
import { FrameType } from '../../../../../lib/wire/frame.js';
import { readNodeMessage } from '../../../../../shards/serving/cluster/node-messages.js';
import { NO_SETTINGS } from '../../../../../shards/stored/mailboxes/home-record.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { Cluster } from '../../cluster.js';
import { publishAssured, Subscriber, spec } from '../../two-shards.js';

const read = (value: unknown) => {
  const bytes = Buffer.from(JSON.stringify(value) ?? '');
  return readNodeMessage(bytes, 0, bytes.length);
};
const notice = { handle: 1, name: 'group:g:a.*', kind: 'group', pattern: 'a.*', epoch: 1, node: 'a' };

/** A record as format 1 stores it, with the full policy instead of the consumers' options. */
const record = {
  name: 'group:g:a.*',
  kind: 'group',
  pattern: 'a.*',
  epoch: 1,
  nextOffset: 1,
  copyOf: 'a',
  policy: {},
};
const copy = { kind: 'copy', name: 'a', pattern: 'group:g:a.*', consumer: '', prefetch: 0, ...NO_SETTINGS };

describe('readNodeMessage', () => {
  it('accepts valid messages and refuses all others', () => {
    const good = [
      { t: 'mailboxes', add: [notice], remove: [2], first: true, last: false, hosts: true },
      { t: 'consuming', ref: 1, notice: null, code: 'NO_JOURNAL', message: '' },
      { t: 'leave', session: 1, handle: 2, broke: false },
      { t: 'pressure', notice: { handle: 1, active: true, holds: false } },
      { t: 'shard-lost', slot: 1 },
      { t: 'recall', session: 1, recall: { mailbox: 2, offset: 0, count: 3 } },
      { t: 'no-letters' },
      { t: 'consume', ref: 1, session: 1, tag: 0, spec: { ...copy, of: { record, keeps: [], avoid: null } } },
    ];
    for (const message of good) assert.deepEqual(read(message), message);
    const bad = [
      null,
      7,
      [],
      {},
      { t: 'toString' },
      { t: 'reached', n: 1 },
      { ...good[0], add: [{ ...notice, pattern: 'a..b' }] },
      { ...good[0], add: [{ ...notice, epoch: -1 }] },
      { ...good[0], remove: ['2'] },
      { ...good[2], session: 1.5 },
      { ...good[3], notice: { handle: 1 } },
    ];
    for (const message of bad) assert.throws(() => read(message), { code: 'BAD_CONTROL' });
  });

  it('fails only with BAD_CONTROL, whatever the input', async () => {
    await fc.assert(
      fc.property(fc.jsonValue(), fc.constantFrom('mailboxes', 'consume', 'breaker', 'x'), (value, t) => {
        try {
          read(typeof value === 'object' && value !== null ? { ...value, t } : value);
        } catch (error) {
          assert.ok(error instanceof FlowbusError && error.code === 'BAD_CONTROL');
        }
      }),
    );
  });
});

/** An agent that can stop checking deliveries. Damage inside a message is for the SDK's checksum to find. */
class Agent extends Subscriber {
  isDone = false;

  override send(chunk: { frames: number }): void {
    if (!this.isDone) super.send(chunk);
  }
}

describe('a node that receives damaged relay frames', () => {
  let dir = '';
  let cluster: Cluster;

  before(() => {
    dir = tempDir('relay');
  });
  after(() => {
    for (const { shards } of cluster.nodes) for (const { mailboxes } of shards) mailboxes.close();
  });

  it('keeps running, and so do its mailboxes', async function () {
    this.timeout(60_000);
    cluster = new Cluster();
    const settings = (name: string) => ({
      lease: 60_000,
      meshPort: 0,
      replicas: 2,
      dataDir: join(dir, name),
    });
    const [a, b] = [await cluster.add('a', 2, settings('a')), await cluster.add('b', 2, settings('b'))];
    cluster.link('a', 'b');
    await cluster.run();
    // Record the batches that both nodes send while mailboxes are created and used on each.
    const heard: { from: string; to: string; batch: Uint8Array }[] = [];
    cluster.onBatch = (from, to, batch) => heard.push({ from, to, batch: Uint8Array.from(batch) });
    const agents: Agent[] = [];
    const use = async (run: string): Promise<void> => {
      for (const [i, node] of [a, b, a, b].entries()) {
        const { session, sink } = node.agentWith(new Agent(), `${run}c${i}`, i & 1);
        agents.push(sink);
        const consuming = node.shards[i & 1].consuming.consume(
          session,
          spec(session, `g${run}`, `${run}${i}.*`),
        );
        let tag = 0;
        consuming.then((mailbox) => {
          tag = mailbox;
        });
        while (tag === 0) await cluster.run();
        publishAssured(node.shards[i & 1], session, `${run}${i}.x`, `${run}${i}`);
        await cluster.run();
        assert.deepEqual([sink.stored, sink.texts], [[`${run}${i}=1`], [`${run}${i}`]]);
      }
    };
    await use('good');
    cluster.onBatch = () => {};
    for (const agent of agents) agent.isDone = true;
    const relayed = heard.filter(({ batch }) => payloadsOf(batch).length > 0);
    assert.ok(relayed.length > 10);
    await fc.assert(
      fc.property(
        fc.nat(relayed.length - 1),
        fc.array(fc.tuple(fc.nat(), fc.integer({ min: 0, max: 255 })), { minLength: 1, maxLength: 4 }),
        async (which, changes) => {
          const { from, to, batch } = relayed[which];
          const damaged = Uint8Array.from(batch);
          const payloads = payloadsOf(batch);
          for (const [at, value] of changes) {
            const [start, end] = payloads[at % payloads.length];
            damaged[start + (at % (end - start))] = value;
          }
          cluster.named(to).gateway.onBatch(cluster.way(to, from), damaged);
          await cluster.step();
        },
      ),
      { numRuns: 500 },
    );
    await cluster.run();
    await use('after');
  });
});

/** Finds the payloads of the relay frames in a batch. */
function payloadsOf(batch: Uint8Array): [number, number][] {
  const reader = new BatchReader();
  reader.open(batch, 0, batch.length, batch.length);
  const found: [number, number][] = [];
  while (reader.next() === Found.frame)
    if (reader.type === FrameType.relay && reader.payloadSize > 0)
      found.push([reader.payloadStart, reader.end]);
  return found;
}
