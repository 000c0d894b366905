import Anthropic from '@anthropic-ai/sdk';
import { connect } from 'flowbus';

const instructions = 'You are a careful researcher. Search the web before you answer.';
const schema = { type: 'object', properties: { query: { type: 'string' } }, required: ['query'] };
const tools = [{ name: 'search', input_schema: schema }];

async function search(query) {
  console.log(`searching for ${query}`);
  return `Results for ${query} at ${new Date().toISOString()}`;
}

async function research(task) {
  const anthropic = new Anthropic({ fetch: task.fetchWith({ name: 'research' }) });
  const messages = [{ role: 'user', content: task.text() }];
  for (;;) {
    const stream = anthropic.messages.stream({
      model: 'claude-sonnet-4-6',
      max_tokens: 1024,
      system: instructions,
      messages,
      tools,
    });
    const { content } = await stream.on('text', (text) => task.write(text)).finalMessage();
    const results = [];
    for (const { id, name, input } of content.filter(({ type }) => type === 'tool_use')) {
      const found = await task.tool(name, input, () => search(input.query), { id });
      results.push({ type: 'tool_result', tool_use_id: id, content: found });
    }
    if (results.length === 0) return stream.finalText();
    messages.push({ role: 'assistant', content }, { role: 'user', content: results });
  }
}

const worker = await connect(process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081');
await worker.work('research', research, { durable: true });
