import assert from 'node:assert/strict';
import type { NodeStatus } from '../../../../../lib/mesh.js';
import type { DiskState } from '../../../../../shards/live/control/disk-state.js';
import { Health } from '../../../../../shards/serving/cluster/health.js';

const STEP = 250;
const WELL = { room: 2 ** 30 };

/** A node with one shard, beside two well nodes. */
class Patient {
  /** Null while the shard is silent. */
  disk: DiskState | null = { fault: null, bytes: 1000, room: 5000 };
  hosts: Partial<NodeStatus>[] = [WELL, WELL];
  /** How long a probe takes (ms), and whether it fails. */
  probeTime = 0;
  isReadOnly = false;
  clock = 0;
  hasGivenUp = false;
  readonly abandoned: number[] = [];
  #probe: { since: number; end(): void } | null = null;
  readonly health = new Health({
    failoverAfter: 2500,
    log: { info() {}, warn() {} },
    awake: () => [0],
    abandon: (slot) => this.abandoned.push(slot),
    hosts: () => this.hosts as NodeStatus[],
    probe: () =>
      new Promise((resolve, reject) => {
        this.#probe = { since: this.clock, end: () => (this.isReadOnly ? reject(new Error()) : resolve()) };
      }),
  });

  async pass(time: number): Promise<void> {
    for (const end = this.clock + time; this.clock < end; this.clock += STEP) {
      if (this.disk !== null) this.health.heard(0, this.disk);
      this.health.check(this.clock);
      this.hasGivenUp ||= this.health.givesUp;
      if (this.#probe !== null && this.clock - this.#probe.since >= this.probeTime) this.#probe.end();
      await new Promise(setImmediate);
    }
  }
}

describe('The health of a node', () => {
  const full = { fault: 'full', bytes: 1000, room: -1 } as const;
  let node: Patient;

  beforeEach(async () => {
    node = new Patient();
    await node.pass(2000);
  });

  it('reports a slow disk once three flushes in a row were slow, and stays well', async () => {
    node.probeTime = 2000;
    await node.pass(4000);
    assert.equal(node.health.status.slowFlush, undefined);
    await node.pass(7000);
    assert.deepEqual([node.health.status.slowFlush, node.health.sickness], [2000, null]);
    node.probeTime = 0;
    await node.pass(2000);
    assert.equal(node.health.status.slowFlush, undefined);
  });

  for (const [fault, symptoms, reason] of [
    ['a full disk', { disk: full }, /disk is full/],
    ['a read-only disk', { isReadOnly: true }, /disk refuses writes/],
    ['a hung disk', { probeTime: 600_000 }, /disk does not answer/],
    ['a silent shard', { disk: null }, /shard 0/],
  ] as const)
    it(`gives up within 11 s for ${fault}, and is well again after it`, async () => {
      const { disk } = node;
      Object.assign(node, symptoms);
      await node.pass(11_000);
      assert.match(node.health.status.sick!, reason);
      assert.ok(node.health.status.givesUp);
      assert.deepEqual(node.abandoned, node.disk === null ? [0] : []);
      Object.assign(node, { disk, isReadOnly: false, probeTime: 0 });
      await node.pass(4000);
      assert.ok(node.health.givesUp, 'a short break of the fault is no recovery');
      await node.pass(4000);
      assert.deepEqual(node.health.status, { room: 4096 });
    });

  it('bears a slow disk, a short fault, and a stall of its own process', async () => {
    node.probeTime = 6000;
    await node.pass(30_000);
    const { disk } = node;
    node.disk = full;
    await node.pass(1500);
    node.disk = disk;
    await node.pass(1000);
    node.disk = null;
    node.clock += 60_000;
    await node.pass(3000);
    assert.deepEqual([node.hasGivenUp, node.health.sickness], [false, null]);
  });

  for (const [why, other] of [
    ['is sick too', { ...WELL, sick: 'its disk is full' }],
    ['has no room for its backlog', { room: 512 }],
    ['has not measured its disk', {}],
  ] as const)
    it(`keeps its mailboxes on a full disk if one of the two other nodes ${why}`, async () => {
      node.disk = full;
      await node.pass(1000);
      node.hosts = [WELL, other];
      await node.pass(20_000);
      assert.deepEqual([node.hasGivenUp, node.health.canGiveUp], [false, false]);
      assert.match(node.health.sickness!, /disk is full/);
    });
});
