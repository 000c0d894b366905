/** A worker in a process of its own. It passes each task on to a child, and returns the child's result. */
import { connect } from '../../lib/client/index.js';

const [url, capability, next] = process.argv.slice(2);
const agent = await connect(url);
agent.work(capability, async (task) =>
  (await (await task.subtask({ capability: next }, task.text())).result()).text(),
);
