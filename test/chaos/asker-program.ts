/** Asks for two tasks, and awaits only the second. It prints that result, and closes. */
import { connect } from '../../lib/client/index.js';

const agent = await connect(process.argv[2], { reconnect: { minDelay: 10, maxDelay: 100 } });
const options = { waitForWorker: true, key: 'in order' };
const failing = await agent.task({ capability: 'late' }, 'fail', options);
void failing.result();
const task = await agent.task({ capability: 'late' }, 'succeed', options);
console.log('asked');
console.log((await task.result()).text());
await agent.close();
