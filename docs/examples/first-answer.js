import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'flowbus';

const url = process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081';

async function startModel(agentId, time) {
  const model = await connect(url, { agentId });
  return model.on('message', (msg) => sleep(time, 'an essay', { signal: msg.signal })); // or fetch()
}
const models = [await startModel('quick', 100), await startModel('thorough', 3_600_000)];

const author = await connect(url);
const losers = new AbortController();
const options = { timeout: 60_000, retry: true, signal: losers.signal };
const first = await Promise.any(['quick', 'thorough'].map((name) => author.request(name, 'Write!', options)));
losers.abort(); // stops the other handler
console.log(first.from, 'wrote', first.text());

for (const agent of [author, ...models]) {
  await agent.drain(); // waits for running handlers
  await agent.close();
}
