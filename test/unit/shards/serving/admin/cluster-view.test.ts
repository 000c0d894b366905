import assert from 'node:assert/strict';
import { mock } from 'node:test';
import type { ClusterNode } from '../../../../../lib/mesh.js';
import { MAX_RECORD } from '../../../../../shards/base/links/links.js';
import {
  type ControlMessage,
  decodeControlMessage,
  encodeControlMessage,
} from '../../../../../shards/live/control/messages.js';
import { NO_REACH } from '../../../../../shards/live/control/placement.js';
import type { Exchange } from '../../../../../shards/live/routing/exchange.js';
import { ClusterView, nodesMessages } from '../../../../../shards/serving/admin/cluster-view.js';

const MESH = 2;

function node(number: number): ClusterNode {
  const addresses = Array.from({ length: 20 }, (_, i) => `${'x'.repeat(200)}-${number}-${i}:9081`);
  const state = 'alive';
  return {
    node: `n${number}`,
    state,
    since: 1,
    incarnation: 2,
    addresses,
    roundTrip: 0.5,
    agents: 3,
    bytesIn: 4,
    bytesOut: 5,
  };
}

describe('ClusterView', () => {
  let told: ControlMessage[];
  let listening: boolean;
  let view: ClusterView;

  beforeEach(() => {
    told = [];
    listening = true;
    const peer = {
      get listening() {
        return listening;
      },
      tell: (bytes: Uint8Array) => told.push(decodeControlMessage<ControlMessage>(bytes, 0, bytes.length)),
    };
    const exchange = { peers: [null, null, peer], tick: () => {} };
    view = new ClusterView(exchange as unknown as Exchange, MESH);
  });
  afterEach(() => mock.timers.reset());

  function refOf(message: ControlMessage): number {
    assert.ok(message.t === 'cluster');
    return message.ref;
  }

  it('assembles each answer of the mesh engine from pieces that fit into records', async () => {
    const asked = [view.nodes(), view.nodes()];
    const answers = [Array.from({ length: 100 }, (_, number) => node(number)), [node(7)]];
    for (const i of [1, 0]) {
      for (const message of nodesMessages(refOf(told[i]), answers[i])) {
        const bytes = encodeControlMessage(message);
        assert.ok(bytes.length <= MAX_RECORD);
        const { ref, nodes, last } = decodeControlMessage<ControlMessage & { t: 'nodes' }>(
          bytes,
          0,
          bytes.length,
        );
        view.answered(ref, nodes, last);
      }
    }
    for (const [i, answer] of (await Promise.all(asked)).entries()) {
      const expected = answers[i].map((one) => ({ ...one, addresses: one.addresses.slice(0, 8) }));
      assert.deepEqual(answer, expected);
    }
    view.answered(refOf(told[0]), [], true);
  });

  it('is empty when the mesh engine knows no nodes', async () => {
    const asked = view.nodes();
    for (const message of nodesMessages(refOf(told[0]), []))
      if (message.t === 'nodes') view.answered(message.ref, message.nodes, message.last);
    assert.deepEqual(await asked, []);
  });

  it('rejects at once without a cluster, or when the mesh engine is down', async () => {
    const alone = new ClusterView({ peers: [null, null] } as unknown as Exchange, null);
    await assert.rejects(alone.nodes(), { code: 'MESH_OFF' });
    listening = false;
    await assert.rejects(view.nodes(), { code: 'MESH_DOWN' });
    listening = true;
    const asked = view.nodes();
    view.peerLost(1);
    view.answered(refOf(told[0]), [node(1)], true);
    assert.equal((await asked)[0].node, 'n1');
    const lost = view.nodes();
    view.peerLost(MESH);
    await assert.rejects(lost, { code: 'MESH_DOWN' });
  });

  it('doubts without a majority for a minute, and with replicas 2 until it has one', async () => {
    mock.timers.enable({ apis: ['Date'], now: Date.now() + 61_000 });
    const doubts = (): Promise<boolean> => {
      const answer = view.mayHaveMailbox(undefined);
      for (const message of told.splice(0)) view.answered(refOf(message), [], true);
      return answer;
    };
    assert.equal(await doubts(), false);
    view.heardReach(NO_REACH, []);
    assert.equal(await doubts(), true);
    view.heardMajority(true);
    assert.equal(await doubts(), false);
  });

  it('has trouble from the start with replicas 2, until the gateway reaches another node', () => {
    const starting = new ClusterView({ chores: { paced: () => {} } } as unknown as Exchange, MESH, 2);
    starting.heardReach(NO_REACH, []);
    assert.notEqual(starting.trouble, null);
    starting.heardReach({ ...NO_REACH, present: ['a/1', 'b/2'] }, []);
    assert.equal(starting.trouble, null);
  });

  it('limits the wait for an answer, and the number of open requests', async () => {
    mock.timers.enable({ apis: ['setTimeout'] });
    const asked = Promise.allSettled(Array.from({ length: 1024 }, () => view.nodes()));
    await assert.rejects(view.nodes(), { code: 'MESH_DOWN' });
    assert.equal(told.length, 1024);
    mock.timers.tick(3000);
    for (const { status } of await asked) assert.equal(status, 'rejected');
    const next = view.nodes();
    view.answered(refOf(told[1024]), [], true);
    assert.deepEqual(await next, []);
  });
});
