/** A supervised worker for `healing.test.ts`. It doubles a number. A task can block its first worker for good. */
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from '../../lib/client/index.js';

// Recovery waits for the end of the lease, and must act before missed heartbeats end the session.
const agent = await connect(process.env.FLOWBUS_URL!, { warnAfter: 3000, heartbeatInterval: 30_000 });
agent.on('error', () => {});
await agent.work(
  'double',
  async (task) => {
    const { number, blocks } = task.json() as { number: number; blocks: boolean };
    if (blocks && task.attempt === 1) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
    await sleep(200);
    return 2 * number;
  },
  { lease: 8000 },
);
