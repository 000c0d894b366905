import { writeFile } from 'node:fs/promises';
import { connect, type RunningTask } from 'flowbus';
import OpenAI from 'openai';

const { FLOWBUS_URL = 'ws://127.0.0.1:8081', MODEL_URL = 'http://127.0.0.1:8090/v1' } = process.env;
const quota = { name: 'llm', requests: 60, concurrency: 2 }; // for all workers together

async function llm(task: RunningTask, name: string, prompt: string): Promise<string> {
  const apiKey = process.env.MODEL_KEY ?? 'mock';
  const openai = new OpenAI({ baseURL: MODEL_URL, apiKey, fetch: task.fetchWith({ name, quota }) });
  const { choices } = await openai.chat.completions.create({
    model: 'gpt-5-mini',
    messages: [{ role: 'user', content: prompt }],
  });
  return choices[0]?.message.content ?? '';
}

async function section(task: RunningTask): Promise<string> {
  const { topic, heading } = task.json<{ topic: string; heading: string }>();
  const text = await llm(task, 'paragraph', `Write a paragraph on ${topic}: ${heading}`);
  return `## ${heading}\n\n${text}\n`;
}

async function briefing(task: RunningTask): Promise<string> {
  const topic = task.text();
  const outline = await llm(task, 'outline', `List six headings on ${topic}, one per line.`);
  const headings = outline.split('\n').filter(Boolean);
  const sections = await Promise.all(
    headings.map(async (heading, i) => {
      const id = `section-${i + 1}`;
      const subtask = await task.subtask({ capability: 'section' }, { topic, heading }, { id });
      return (await subtask.result()).text();
    }),
  );
  if ((await task.ask(`Publish ${sections.length} sections on ${topic}?`)) !== 'yes') return 'rejected';
  await task.step('publish', () => writeFile('briefing.md', [`# ${topic}\n`, ...sections].join('\n')));
  return 'wrote briefing.md';
}

const agent = await connect(FLOWBUS_URL);
await agent.work('section', section, { durable: true, concurrency: 10 });
await agent.work('briefing', briefing, { durable: true });
console.log(`ready, process id ${process.pid}`);
