import { createGateway, stepCountIs, streamText, tool } from 'ai';
import { connect } from 'flowbus';
import { z } from 'zod';

const instructions = 'You are a careful researcher. Search the web before you answer.';

async function search(query) {
  console.log(`searching for ${query}`);
  return `Results for ${query} at ${new Date().toISOString()}`;
}

async function research(task) {
  // A plain string as the model would bypass the task's fetch, and so fail the task.
  const gateway = createGateway({ fetch: task.fetchWith({ name: 'research' }) });
  const result = streamText({
    model: gateway('openai/gpt-5'), // any other provider takes `fetch` too, such as createOpenAI()
    system: instructions,
    prompt: task.text(),
    stopWhen: stepCountIs(10),
    tools: {
      search: tool({
        inputSchema: z.object({ query: z.string() }),
        execute: (input, { toolCallId: id }) => task.tool('search', input, () => search(input.query), { id }),
      }),
    },
  });
  for await (const part of result.fullStream) {
    if (part.type === 'error') throw part.error; // streamText does not throw by itself
    if (part.type === 'text-delta') task.write(part.text);
  }
  return result.text;
}

const worker = await connect(process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081');
await worker.work('research', research, { durable: true });
