/**
 * A durable worker in a process of its own. It prints the name of each step that it runs. It kills itself after
 * the step that its last argument names.
 */
import { connect } from '../../lib/client/index.js';

const [url, capability, fatal] = process.argv.slice(2);
const agent = await connect(url);
agent.work(
  capability,
  async (task) => {
    await task
      .step('refused', () => process.stdout.write('!') && Promise.reject(new Error('No.')))
      .catch(() => {});
    for (const name of task.text()) {
      await task.step(name, () => process.stdout.write(name));
      await task.write(name.toUpperCase());
      if (name === fatal) process.kill(process.pid, 'SIGKILL');
    }
    return 'whole';
  },
  { durable: true },
);
