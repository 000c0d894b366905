// A lead and 30 peers research a topic. They share a plan, and each peer keeps its notes on its own host.
// Start a broker, set OPENAI_API_KEY, and run this once for each host. Then run ask.js.
//
//   node worker.js <host> <folder>
import { mkdir, readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { connect } from 'flowbus';
import OpenAI from 'openai';

const [host, hostFolder] = process.argv.slice(2);
const instructions = 'You are a careful researcher. Note each fact that you find, and then sum up.';
const parameters = { type: 'object', properties: { fact: { type: 'string' } }, required: ['fact'] };
const tools = [{ type: 'function', function: { name: 'note', parameters } }];

async function llm(task, name, request) {
  const openai = new OpenAI({ fetch: task.fetchWith({ name }) });
  return (await openai.chat.completions.create({ model: 'gpt-5', ...request })).choices[0].message;
}

async function lead(task) {
  // A fork has another id. With this step it finds its copy of the plan under the same name.
  const planName = await task.step('name the plan', () => `plan-${task.id}`);
  const plan = task.state(planName);
  const findings = [];
  const think = async (name, order) => {
    const content = [`${order} Topic: ${task.text()}`, ...findings].join('\n\n');
    return (await llm(task, name, { messages: [{ role: 'user', content }] })).content;
  };
  for (const round of [1, 2]) {
    await plan.set(`questions/${round}`, await think(`round ${round}`, 'Number 15 open questions.'));
    const peers = Array.from({ length: 15 }, async (_, i) => {
      const input = { planName, round, question: i + 1 };
      const subtask = await task.subtask({ capability: 'peer' }, input, { id: `${round}.${i + 1}` });
      return (await subtask.result()).text();
    });
    findings.push(...(await Promise.all(peers)));
  }
  return think('report', 'Write a report.');
}

async function peer(task) {
  const { planName, round, question } = task.json();
  const plan = task.state(planName);
  const folderName = await task.step('make a folder', async () => {
    await mkdir(join(hostFolder, task.idempotencyKey), { recursive: true });
    return task.idempotencyKey;
  });
  const folder = join(hostFolder, folderName);
  const messages = [
    { role: 'system', content: instructions },
    { role: 'user', content: `Answer question ${question} of:\n${await plan.get(`questions/${round}`)}` },
  ];
  for (;;) {
    const message = await llm(task, 'research', { messages, tools });
    messages.push(message);
    if (!message.tool_calls?.length) break;
    for (const { id, function: call } of message.tool_calls) {
      const { fact } = JSON.parse(call.arguments);
      const n = await plan.update('notes', (count = 0) => count + 1); // no other note gets this number
      await task.tool('note', fact, () => writeFile(join(folder, `${n}.txt`), `[${n}] ${fact}`), { id });
      messages.push({ role: 'tool', tool_call_id: id, content: `Cite this as [${n}].` });
    }
  }
  const notes = await task.step('read the notes', async () =>
    Promise.all((await readdir(folder)).map((file) => readFile(join(folder, file), 'utf8'))),
  );
  return [messages.at(-1).content, ...notes].join('\n');
}

const worker = await connect(process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081', { host });
await worker.work('peer', peer, { durable: true, sticky: true, concurrency: 12 });
await worker.work('lead', lead, { durable: true }); // if it were sticky, all its peers would share its host
console.log(`${host} is working`);

process.once('SIGTERM', async () => {
  const drained = worker.drain({ timeout: 300_000 }).catch((error) => console.error(error.message));
  console.log(`${host} is draining`);
  await drained;
  await worker.close();
});
