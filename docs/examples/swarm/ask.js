// Gives the swarm of worker.js a topic, and prints its report. Run it again with that id to follow the same task.
//
//   node ask.js <id> <topic>
import { connect } from 'flowbus';

const [id, topic] = process.argv.slice(2);
await using editor = await connect(process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081', { owner: 'editor' });
const task = await editor.task({ capability: 'lead' }, topic, { id, deadline: 3_600_000 });
console.log((await task.result()).text());

const notes = await editor.state({ capability: 'lead' }, `plan-${id}`).get('notes');
console.log(`${notes} notes, ${task.usage.calls} calls, ${task.usage.tokens} tokens`);
