import { Agent, OpenAIResponsesModel, run, tool } from '@openai/agents';
import { connect } from 'flowbus';
import OpenAI from 'openai';
import { z } from 'zod';

const instructions = 'You are a careful researcher. Search the web before you answer.';

async function search(query) {
  console.log(`searching for ${query}`);
  return `Results for ${query} at ${new Date().toISOString()}`;
}

async function research(task) {
  const searchTool = tool({
    name: 'search',
    description: 'Searches the web.',
    parameters: z.object({ query: z.string() }),
    execute: (input, _context, { toolCall }) =>
      task.tool('search', input, () => search(input.query), { id: toolCall.callId }),
  });
  const model = new OpenAIResponsesModel(
    new OpenAI({ fetch: task.fetchWith({ name: 'research' }) }),
    'gpt-5',
  );
  const result = await run(
    new Agent({ name: 'Researcher', instructions, model, tools: [searchTool] }),
    task.text(),
  );
  return result.finalOutput;
}

const worker = await connect(process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081');
await worker.work('research', research, { durable: true });
