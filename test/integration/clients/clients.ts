/** One agent with a tool, written for each real LLM client as its vendor's manual teaches. */
import { createOpenAI } from '@ai-sdk/openai';
import Anthropic from '@anthropic-ai/sdk';
import { type Content, GoogleGenAI, type Interactions, type Part } from '@google/genai';
import * as agents from '@openai/agents';
import * as ai from 'ai';
import OpenAI from 'openai';
import { z } from 'zod';

export interface Setup {
  readonly fetch: typeof fetch;
  readonly instructions: string;
  readonly prompt: string;
  readonly stream: boolean;
  /** The agent's tool. `id` is that of the model's call. */
  search(input: unknown, id?: string): Promise<string>;
  /** Gets streamed text. */
  write(text: string): void;
}

const model = 'm';
const name = 'search';
const description = 'Searches the web.';
const inputSchema = z.object({ query: z.string() });
const parameters = { type: 'object' as const, properties: { query: { type: 'string' } } };

async function openaiChat({ fetch, instructions, prompt, stream, search, write }: Setup): Promise<string> {
  const { completions } = new OpenAI({ fetch }).chat;
  const run = (input: object) => search(input);
  const request = {
    model,
    messages: [
      { role: 'system' as const, content: instructions },
      { role: 'user' as const, content: prompt },
    ],
    tools: [
      {
        type: 'function' as const,
        function: { name, description, parameters, parse: JSON.parse, function: run },
      },
    ],
  };
  const runner = stream
    ? completions
        .runTools({ ...request, stream, stream_options: { include_usage: true } })
        .on('content', (text) => write(text))
    : completions.runTools(request);
  return (await runner.finalContent())!;
}

/** The provider keeps the conversation. */
async function openaiResponses({
  fetch,
  instructions,
  prompt,
  stream,
  search,
  write,
}: Setup): Promise<string> {
  const { responses } = new OpenAI({ fetch });
  const tools = [{ type: 'function' as const, name, parameters, strict: false }];
  async function respond(input: OpenAI.Responses.ResponseInput, previous_response_id?: string) {
    const request = { model, instructions, tools, input, previous_response_id };
    if (!stream) return responses.create(request);
    let response!: OpenAI.Responses.Response;
    for await (const event of await responses.create({ ...request, stream })) {
      if (event.type === 'response.output_text.delta') write(event.delta);
      if (event.type === 'response.completed') response = event.response;
    }
    return response;
  }
  let { id, output } = await respond([{ role: 'user', content: prompt }]);
  while (output[0].type !== 'message') {
    const results: OpenAI.Responses.ResponseInput = [];
    for (const { call_id, arguments: input } of output.filter((item) => item.type === 'function_call'))
      results.push({
        type: 'function_call_output',
        call_id,
        output: await search(JSON.parse(input), call_id),
      });
    ({ id, output } = await respond(results, id));
  }
  return output[0].content.find((part) => part.type === 'output_text')!.text;
}

async function openaiAgents({ fetch, instructions, prompt, stream, search, write }: Setup): Promise<string> {
  const tool = agents.tool({
    name,
    description,
    parameters: inputSchema,
    execute: (input, _context, details) => search(input, details?.toolCall?.callId),
  });
  const agent = new agents.Agent({
    name: 'Researcher',
    instructions,
    model: new agents.OpenAIResponsesModel(new OpenAI({ fetch }), model),
    tools: [tool],
  });
  if (!stream) return (await agents.run(agent, prompt)).finalOutput!;
  const result = await agents.run(agent, prompt, { stream });
  for await (const text of result.toTextStream()) write(text);
  await result.completed;
  return result.finalOutput!;
}

async function anthropic({ fetch, instructions, prompt, stream, search, write }: Setup): Promise<string> {
  const client = new Anthropic({ fetch });
  const messages: Anthropic.MessageParam[] = [{ role: 'user', content: prompt }];
  const tools = [{ name, input_schema: parameters }];
  const request = { model, max_tokens: 50, system: instructions, messages, tools };
  for (;;) {
    const { content } = await (stream
      ? client.messages.stream(request).on('text', write).finalMessage()
      : client.messages.create(request));
    if (content[0].type === 'text') return content[0].text;
    const results: Anthropic.ToolResultBlockParam[] = [];
    for (const { id, input } of content.filter((block) => block.type === 'tool_use'))
      results.push({ type: 'tool_result', tool_use_id: id, content: await search(input, id) });
    messages.push({ role: 'assistant', content }, { role: 'user', content: results });
  }
}

/** The provider keeps the conversation. */
async function anthropicRunner({
  fetch,
  instructions,
  prompt,
  stream,
  search,
  write,
}: Setup): Promise<string> {
  const runner = new Anthropic({ fetch }).beta.messages.toolRunner({
    model,
    max_tokens: 50,
    system: instructions,
    messages: [{ role: 'user', content: prompt }],
    tools: [
      {
        name,
        input_schema: parameters,
        parse: inputSchema.parse,
        run: (input, context) => search(input, context?.toolUse.id),
      },
    ],
    stream,
  });
  for await (const turn of runner) if ('on' in turn) await turn.on('text', (text) => write(text)).done();
  return (await runner.done()).content.find((block) => block.type === 'text')!.text;
}

async function aiSdk(provider: (id: string) => ai.LanguageModel, setup: Setup): Promise<string> {
  const { instructions, prompt, stream, search, write } = setup;
  const tool = ai.tool({ inputSchema, execute: (input, { toolCallId }) => search(input, toolCallId) });
  const options = {
    model: provider(model),
    instructions,
    prompt,
    tools: { [name]: tool },
    stopWhen: ai.stepCountIs(10),
  };
  if (!stream) return (await ai.generateText(options)).text;
  const result = ai.streamText({ ...options, onError: () => {} });
  for await (const part of result.fullStream) {
    if (part.type === 'error') throw part.error;
    if (part.type === 'text-delta') write(part.text);
  }
  return result.text;
}

async function googleModels({ fetch, instructions, prompt, stream, search, write }: Setup): Promise<string> {
  const { models } = new GoogleGenAI({ httpOptions: { fetch } });
  const contents: Content[] = [{ role: 'user', parts: [{ text: prompt }] }];
  const tools = [{ functionDeclarations: [{ name, parametersJsonSchema: parameters }] }];
  const request = { model, contents, config: { systemInstruction: instructions, tools } };
  for (;;) {
    const chunks = stream
      ? await models.generateContentStream(request)
      : [await models.generateContent(request)];
    const parts: Part[] = [];
    for await (const { candidates } of chunks)
      for (const part of candidates![0].content!.parts!) {
        parts.push(part);
        if (stream && part.text) write(part.text);
      }
    const results: Part[] = [];
    for (const { functionCall } of parts)
      if (functionCall)
        results.push({ functionResponse: { name, response: { output: await search(functionCall.args) } } });
    if (results.length === 0) return parts.map(({ text }) => text).join('');
    contents.push({ role: 'model', parts }, { role: 'user', parts: results });
  }
}

/** The provider keeps the conversation. */
async function googleInteractions({
  fetch,
  instructions,
  prompt,
  stream,
  search,
  write,
}: Setup): Promise<string> {
  const { interactions } = new GoogleGenAI({ httpOptions: { fetch } });
  const tools = [{ type: 'function' as const, name, parameters }];
  async function interact(input: string | Interactions.Step[], previous_interaction_id?: string) {
    const request = { model, system_instruction: instructions, tools, input, previous_interaction_id };
    if (!stream) return interactions.create({ ...request, stream });
    const whole = { id: '', output_text: '', steps: [] as Interactions.Step[] };
    for await (const event of await interactions.create({ ...request, stream })) {
      if (event.event_type === 'interaction.created') whole.id = event.interaction.id;
      if (event.event_type === 'step.start') whole.steps.push(event.step);
      if (event.event_type !== 'step.delta') continue;
      const { delta, index } = event;
      if (delta.type === 'arguments_delta')
        Object.assign(whole.steps[index], { arguments: JSON.parse(delta.arguments!) });
      if (delta.type !== 'text') continue;
      whole.output_text += delta.text;
      write(delta.text);
    }
    return whole;
  }
  let answer = await interact(prompt);
  while (!answer.output_text) {
    const results: Interactions.Step[] = [];
    for (const { id, arguments: input } of answer.steps!.filter((step) => step.type === 'function_call'))
      results.push({ type: 'function_result', name, call_id: id, result: await search(input, id) });
    answer = await interact(results, answer.id);
  }
  return answer.output_text;
}

/** Each runs the agent to its end, and returns its last text. */
export const CLIENTS = {
  'openai-chat': openaiChat,
  'openai-responses': openaiResponses,
  'openai-agents': openaiAgents,
  anthropic,
  'anthropic-runner': anthropicRunner,
  'ai-sdk-openai': (setup) => aiSdk(createOpenAI({ fetch: setup.fetch }), setup),
  'ai-sdk-gateway': (setup) => aiSdk(ai.createGateway({ fetch: setup.fetch }), setup),
  'google-models': googleModels,
  'google-interactions': googleInteractions,
} satisfies Record<string, (setup: Setup) => Promise<string>>;

export type Client = keyof typeof CLIENTS;
