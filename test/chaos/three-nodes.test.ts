/** Checks what the clients of three real nodes saw, while nodes and links failed. */
import { setTimeout as pause } from 'node:timers/promises';
import { NodeFaults } from './node-faults.js';

const NAMES = ['a', 'b', 'c'];
const SECONDS = Number(process.env.FLOWBUS_CHAOS_SECONDS ?? 0);
/** Seconds from one fault to the next, with FLOWBUS_CHAOS_SECONDS. */
const PERIOD = 30;

describe('three nodes with copies', function () {
  this.timeout(600_000 + 3000 * SECONDS);
  const faults = new NodeFaults(NAMES);

  afterEach(function () {
    return faults.stop(this.currentTest);
  });

  it('keep what was acked and go on working through a cut, a broken link, a pause and a lost disk', async () => {
    const kinds: ((node: string, next: string) => Promise<void>)[] = [
      (node) => faults.cutOff(node),
      (node, next) => faults.breakLink(node, next),
      (node) => faults.pause(node),
      (node) => faults.kill(node, 'emptied'),
    ];
    if (SECONDS > 0) kinds.push((node) => faults.kill(node, 'kept'));
    await faults.start();
    for (let i = 0; i < Math.max(kinds.length, SECONDS / PERIOD); i++) {
      const next = performance.now() + 1000 * PERIOD;
      const nodes = await faults.cluster.byHomes();
      const round = Math.floor(i / kinds.length);
      await kinds[i % kinds.length](nodes[round % 3], nodes[(round + 1) % 3]);
      if (SECONDS > 0) await pause(Math.max(0, next - performance.now()));
    }
    try {
      await faults.clients.check();
    } finally {
      if (SECONDS > 0) console.log(`      ${faults.clients.availability}`);
    }
  });
});
