/** A worker as the manual shows it, without a name, a token or a handler for SIGTERM. A task says what it does. */
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from '../../lib/client/index.js';

const agent = await connect(process.env.FLOWBUS_URL!);
await agent.work(process.argv[2], async (task) => {
  const {
    ms = 0,
    blocks = false,
    depth = 0,
  } = task.json() as { ms?: number; blocks?: boolean; depth?: number };
  console.log(`began ${task.id}`);
  if (blocks && task.attempt === 1) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  await sleep(ms);
  if (depth > 0) {
    if (task.id === 'root') await task.ask('Go on?');
    await (await task.subtask({ capability: process.argv[2] }, { depth: depth - 1 })).result();
  }
  return { agentId: agent.agentId, pid: process.pid, attempt: task.attempt };
});
console.log(`ready ${process.pid}`);
