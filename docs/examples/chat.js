import { connect } from 'flowbus';

const agent = await connect(process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081', { owner: 'web' });
const model = async (earlier) => `That was message ${earlier.length + 1}.`; // call your LLM here

async function chat(task) {
  const earlier = await task.turns(); // [{ id, input, result }], oldest first
  if (!task.text().startsWith('Refund')) return task.step('reply', () => model(earlier));
  const answer = await task.ask(`Approve "${task.text()}"?`); // can wait for days
  return answer === 'yes' ? task.step('pay', () => 'Refunded.') : 'Declined.';
}
await agent.work('chat', chat, { durable: true, concurrency: 8 });

const to = { capability: 'chat' };
const conversation = 'acme/ann';
for (const [n, text] of ['Hello', 'Refund order 17', 'Thanks'].entries()) {
  const options = { id: `${conversation}/${n}`, conversation, key: conversation, onQuestion: () => 'yes' };
  await (await agent.task(to, text, options)).result();
}
for (const { input, result } of await agent.turns(to, conversation)) console.log(`${input} -> ${result}`);
await agent.close();
