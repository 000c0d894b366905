import { GoogleGenAI } from '@google/genai';
import { connect } from 'flowbus';

const instructions = 'You are a careful researcher. Search the web before you answer.';
const parameters = { type: 'object', properties: { query: { type: 'string' } }, required: ['query'] };
const tools = [{ type: 'function', name: 'search', parameters }];

async function search(query) {
  console.log(`searching for ${query}`);
  return `Results for ${query} at ${new Date().toISOString()}`;
}

async function research(task) {
  const google = new GoogleGenAI({ httpOptions: { fetch: task.fetchWith({ name: 'research' }) } });
  const request = { model: 'gemini-4-hydrogen', system_instruction: instructions, tools };
  let answer = await google.interactions.create({ ...request, input: task.text() });
  for (;;) {
    const results = [];
    for (const { id, name, arguments: input } of answer.steps.filter(
      ({ type }) => type === 'function_call',
    )) {
      const result = await task.tool(name, input, () => search(input.query), { id });
      results.push({ type: 'function_result', call_id: id, name, result });
    }
    if (results.length === 0) return answer.output_text;
    answer = await google.interactions.create({
      ...request,
      input: results,
      previous_interaction_id: answer.id,
    });
  }
}

const worker = await connect(process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081');
await worker.work('research', research, { durable: true });
