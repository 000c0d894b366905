/** Five brokers in five network namespaces, on a network with faults. Skipped without root and iproute2. */
import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import type { CrewView } from './crew-program.js';
import { Machine } from './machine.js';
import { Mail } from './mail.js';
import { Network } from './network.js';

/** How long each fault is repeated. It happens at least once. */
const SECONDS = Number(process.env.FLOWBUS_CHAOS_SECONDS ?? 0);
const MACHINES = 5;
/** The delay of a frame, in milliseconds. */
const DELAY = 200;
/** A quiet machine needs less than 5 s. */
const LIMIT = 45_000;

describe('a cluster on a network with faults (alone)', function () {
  this.timeout(SECONDS * 1000 + 240_000);
  let network: Network | null;
  let dir: string;
  let machines: Machine[] = [];
  let mail: Mail | null = null;

  /** Describes the first flaw in these views, or returns null if they show exactly the expected machines. */
  function flaw(views: readonly CrewView[], seen: readonly Machine[], others: string): string | null {
    const agents = seen.flatMap((machine) => machine.agents).sort();
    const nodes = machines
      .map((machine) => `${machine.node} ${seen.includes(machine) ? 'alive' : others}`)
      .sort();
    for (const [i, view] of views.entries()) {
      const who = seen[i].node;
      if (String(view.nodes) !== String(nodes)) return `${who} knows of nodes ${view.nodes}`;
      for (const online of view.online)
        if (String(online) !== String(agents)) return `on ${who} online: ${online}`;
      for (const heard of view.heard)
        if (agents.some((agent) => !heard.includes(agent))) return `on ${who} heard: ${heard}`;
    }
    return null;
  }

  const viewsOf = (some: readonly Machine[]) => Promise.all(some.map((machine) => machine.view()));
  const mark = () => Promise.all(machines.map((machine) => machine.mark()));

  /**
   * Waits until these machines see exactly each other's nodes and agents as alive, and all agents hear each
   * other.
   */
  async function untilWhole(after: string, some: readonly Machine[] = machines, others = ''): Promise<void> {
    const begin = performance.now();
    await mark();
    let wrong: string | null = null;
    await until(
      () => `whole after ${after}: ${wrong}`,
      async () => {
        wrong = flaw(await viewsOf(some), some, others);
        if (wrong !== null) await pause(100);
        return wrong === null;
      },
      { limit: LIMIT },
    );
    console.log(`      ${after}: whole after ${((performance.now() - begin) / 1000).toFixed(1)} s`);
  }

  /** Checks that every agent on these machines gets a reply from every other one. */
  async function assertAllAnswer(some: readonly Machine[] = machines): Promise<void> {
    const names = some.flatMap(({ agents }) => agents);
    const failed = await Promise.all(some.map((machine) => machine.ask(names)));
    assert.deepEqual(failed.flat(), []);
  }

  /** Checks that no message was lost or repeated since the last mark. */
  async function assertNothingMissed(): Promise<void> {
    const views = await viewsOf(machines);
    assert.deepEqual(
      views.flatMap(({ wrong }) => wrong),
      [],
    );
  }

  /** Runs once, or for the configured time. */
  async function again(fault: (round: number) => Promise<void>): Promise<void> {
    const end = performance.now() + SECONDS * 1000;
    let round = 0;
    do await fault(round++);
    while (performance.now() < end);
  }

  before(async function () {
    network = await Network.make(MACHINES);
    if (network === null) {
      console.log('      network namespaces cannot be made here: skipped');
      this.skip();
    }
    const net = network;
    dir = tempDir('network');
    // Each node is seeded with the one before it. The first has no seed.
    machines = Array.from({ length: MACHINES }, (_, i) => new Machine(net, i, Math.max(0, i - 1), dir));
    // Start them in sequence, because starting all at once is slow on few cores.
    const manned: Promise<void>[] = [];
    for (const machine of machines) {
      await machine.start();
      manned.push(machine.man());
    }
    await Promise.all(manned);
    await untilWhole('the start');
    mail = new Mail(machines);
    await mail.start();
    await mail.untilFlows('the start');
  });
  after(async () => {
    await mail?.stop();
    const stopped = await Promise.allSettled(machines.map((machine) => machine.stop()));
    await network?.close();
    for (const result of stopped) if (result.status === 'rejected') throw result.reason;
  });
  afterEach(async () => {
    await network?.heal();
    // Every duplicate was flagged.
    mail?.own.checkReceived('none');
    mail?.shared.checkReceived('none');
  });

  it('splits into two clusters during a partition, and merges afterwards', () =>
    again(async (round) => {
      const few = [round % MACHINES, (round + 1) % MACHINES];
      const many = machines.map((_, i) => i).filter((i) => !few.includes(i));
      await network!.set({ cut: few.flatMap((i) => many.map((j) => [i, j] as const)) });
      const sides = [few, many].map((side) => side.map((i) => machines[i]));
      for (const side of sides) await untilWhole('parting', side, 'dead');
      for (const side of sides) await assertAllAnswer(side);
      await network!.heal();
      await untilWhole('healing');
      await mail!.untilFlows('healing');
      await assertAllAnswer();
    }));

  it('loses and repeats nothing when two nodes are cut off from each other for seconds', () =>
    again(async (round) => {
      const [a, b] = [round % MACHINES, (round + 2) % MACHINES];
      await mark();
      const begun = mail!.own.receipts.length;
      await network!.set({ cut: [[a, b]] });
      // Longer than a link keeps a silent stream.
      await pause(5000);
      // No node declares either of the two dead.
      const all = machines.flatMap(({ agents }) => agents).sort();
      for (const { online } of await viewsOf(machines))
        for (const seen of online) assert.deepEqual(seen, all);
      const bystanders = machines.filter((_, i) => i !== a && i !== b);
      await assertAllAnswer(bystanders);
      await network!.heal();
      await until(
        'the two on each other again',
        async () => (await machines[a].ask([...machines[b].agents])).length === 0,
        { limit: LIMIT },
      );
      await assertNothingMissed();
      await untilWhole('a black hole');
      await mail!.untilFlows('a black hole');
      // No mailbox has moved.
      mail!.own.checkReceived('one-consumer', begun);
      await assertAllAnswer();
    }));

  it('goes on while one frame in ten gets lost and each takes 200 ms', () =>
    again(async () => {
      const begun = mail!.own.receipts.length;
      await network!.set({ loss: 10, delay: DELAY });
      await untilWhole('10 % loss and 200 ms began');
      const begin = performance.now();
      await assertAllAnswer();
      assert.ok(performance.now() - begin >= 2 * DELAY, 'the network is slow');
      await pause(3000);
      await network!.heal();
      await assertAllAnswer();
      await assertNothingMissed();
      await untilWhole('10 % loss and 200 ms ended');
      await mail!.untilFlows('10 % loss and 200 ms ended');
      mail!.own.checkReceived('one-consumer', begun);
    }));

  it('lets each node rejoin after it is killed under load', () =>
    again(async () => {
      for (const [i, machine] of machines.entries()) {
        await machine.kill();
        if (i === 0) {
          // Its mailboxes continue on other nodes before it returns.
          await untilWhole(`the end of ${machine.node}`, machines.slice(1), 'dead');
          await mail!.untilFlows(`the end of ${machine.node}`, i);
        }
        await machine.start();
        await untilWhole(`kill -9 of ${machine.node}`);
        await mail!.untilFlows(`kill -9 of ${machine.node}`);
      }
      await assertAllAnswer();
    }));
});
