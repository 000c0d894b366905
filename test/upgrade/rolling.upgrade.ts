/**
 * A cluster of the last release is upgraded node by node, while agents of that release work. Between the upgrades,
 * nodes die and retire, so that mailboxes pass between the two releases in both directions.
 */
import assert from 'node:assert/strict';
import { PATIENT } from '../chaos/proxied-cluster.js';
import { TaskStock } from '../data-dirs/task-stock.js';
import { TODAY } from '../integration/any-release.js';
import type { Member } from '../integration/member.js';
import { until } from '../support/until.js';
import { Cargo } from './cargo.js';
import { LAST_VERSION, lastRelease } from './last-release.js';
import { OldCluster } from './old-cluster.js';
import { Traffic } from './traffic.js';

/** The mailboxes begin on `home` and `copy`, and must end on one of the `heirs`. */
interface Move {
  home: Member;
  copy: Member;
  heirs: readonly Member[];
}

describe(`a cluster of ${LAST_VERSION} under load`, function () {
  this.timeout(300_000);
  const old = lastRelease();
  let cluster: OldCluster;
  let traffic: Traffic;
  let [a, b, c]: Member[] = [];

  /** The tests of the calling suite are the stages of one upgrade, so those after a failure are skipped. */
  function shareCluster(...flags: string[]): void {
    let hasFailed = false;
    before(async () => {
      cluster = new OldCluster(old);
      await cluster.start(...flags);
      [a, b, c] = cluster.nodes;
      traffic = new Traffic(cluster);
      await traffic.start();
    });
    beforeEach(function () {
      if (hasFailed) this.skip();
    });
    afterEach(function () {
      if (!this.currentTest?.isFailed()) return;
      hasFailed = true;
      console.log(cluster.logs);
    });
    after(() => {
      traffic?.abandon();
      return cluster.stop();
    });
  }

  /**
   * Fills new mailboxes with cargo, and with archived, open and just finished tasks. All must be unchanged after the
   * `fault`, and go on. Their agents stay on the third node.
   */
  async function across({ home, copy, heirs }: Move, fault: () => Promise<void>): Promise<void> {
    const third = cluster.nodes.find((node) => node !== home && node !== copy)!;
    const [plain, durable, idle] = cluster.capabilitiesOn(home, copy);
    const forCargo = cluster.capabilitiesOn(home, copy);
    const all = [plain, durable, idle, ...forCargo];
    const [stock, cargo] = [new TaskStock({ plain, durable, idle }), new Cargo(forCargo)];
    const [worker, asker, shipper] = await Promise.all(
      ['worker', 'asker', 'shipper'].map((role) => cluster.join(role, [third])),
    );
    await stock.serve(worker);
    await Promise.all([stock.addFinished(asker, 'early'), cargo.store(shipper)]);
    // A task leaves its mailbox when it is archived.
    await cluster.untilMailboxes(third, [plain], ({ bytes }) => bytes === 0);
    await cluster.untilMailboxes(third, all, ({ node }) => node === home.name);
    await Promise.all([stock.addOpen(asker), cargo.assertReadable(third, shipper)]);
    await cluster.untilWhole();
    await stock.addFinished(asker, 'late');
    await stock.remember(home);
    await stock.assertUnchanged(third, asker);

    await traffic.during(async () => {
      await fault();
      await cluster.untilWhole();
    });

    await cluster.untilMailboxes(third, all, ({ node }) => heirs.some(({ name }) => name === node));
    await stock.assertUnchanged(heirs[0], asker);
    await stock.finish(heirs[0], asker, worker);
    await cargo.assertReadable(heirs[0], shipper);
    await cargo.assertReplayed(heirs[0]);
    await Promise.all([traffic.assertGoesOn(), worker.close(), asker.close(), shipper.close()]);
  }

  /** Each node must then report the releases of all, and an agent with today's SDK joins the talk. */
  async function upgrade(node: Member): Promise<void> {
    await cluster.upgrade(node);
    await cluster.untilWhole();
    const upgraded = cluster.nodes.filter(({ program }) => program === undefined).map(({ name }) => name);
    for (const one of cluster.nodes) {
      const newer = (await one.nodes()).filter(({ version }) => version !== LAST_VERSION);
      assert.deepEqual(newer.map((row) => row.node).sort(), upgraded);
    }
    await traffic.addTalker(node, TODAY);
  }

  /** Kills the node, and starts it again once the others have taken over and copied its mailboxes. */
  async function lose(victim: Member): Promise<void> {
    await victim.kill();
    const isMended = async (node: Member): Promise<boolean> => {
      const rows = await node.nodes();
      const others = rows.filter((row) => row.node !== victim.name);
      const isDead = rows.some((row) => row.node === victim.name && row.state === 'dead');
      return isDead && others.every((row) => row.uncopied === 0 && row.archiveUncopied === 0);
    };
    const survivor = cluster.nodes.find((node) => node !== victim)!;
    await until(`the takeover from ${victim.name}`, () => isMended(survivor), PATIENT);
    await traffic.assertWorkGoesOn();
    await victim.start();
  }

  describe('with copies', () => {
    shareCluster('--shards=1');

    it('gets its first upgraded node', () => across({ home: a, copy: b, heirs: [b] }, () => upgrade(a)));

    it('takes over from an upgraded node that is killed', () =>
      across({ home: a, copy: b, heirs: [b] }, () => lose(a)));

    it('gets the mailboxes of an upgraded node that retires', () =>
      across({ home: a, copy: b, heirs: [b, c] }, async () => {
        await cluster.command(a, 'retire');
        await cluster.command(a, 'retire', '--cancel');
      }));

    it('hands the mailboxes of an old node to an upgraded one', () =>
      across({ home: b, copy: a, heirs: [a] }, () => upgrade(b)));

    it('gets a whole new copy from upgraded nodes, and then their mailboxes', () =>
      across({ home: a, copy: b, heirs: [c] }, async () => {
        await lose(b);
        await cluster.untilWhole();
        await cluster.upgrade(a);
      }));

    it('leaves all to upgraded nodes when its last node is killed', () =>
      across({ home: c, copy: a, heirs: [a] }, () => {
        c.program = undefined;
        return lose(c);
      }));

    it('has then lost nothing, and passes `flowbus cluster check`', async () => {
      await traffic.finish();
      await cluster.command(a, 'check');
    });
  });

  describe('with `replicas: 1`', () => {
    shareCluster('--shards=2', '--replicas=1');

    it('keeps the mailboxes of an upgraded node', () =>
      across({ home: a, copy: b, heirs: [a] }, () => upgrade(a)));

    it('loses nothing until all nodes are upgraded', async () => {
      for (const node of [b, c]) {
        await traffic.during(() => upgrade(node));
        await traffic.assertGoesOn();
      }
      await traffic.finish();
    });
  });
});
