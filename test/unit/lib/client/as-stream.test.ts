import assert from 'node:assert/strict';
import { createOpenAI } from '@ai-sdk/openai';
import Anthropic from '@anthropic-ai/sdk';
import { createGateway, generateText, jsonSchema, streamText } from 'ai';
import OpenAI from 'openai';
import { AnswerParser } from '../../../../lib/client/tasks/models/answer-parser.js';
import { asStream, canStream } from '../../../../lib/client/tasks/models/as-stream.js';
import type { Json } from '../../../../lib/client/tasks/models/json.js';
import { type Fetch, readRequest } from '../../../../lib/client/tasks/models/request.js';
import { ANSWERS, TEXT } from '../../../support/whole-answers.js';

const bytesOf = (answer: Json): Uint8Array => Buffer.from(JSON.stringify(answer, null, 2));
/** Drops the fields that the clients add. */
const plain = (value: unknown): Json =>
  JSON.parse(
    JSON.stringify(value, (key, inner) => (/^(parsed|output_(parsed|text))/.test(key) ? undefined : inner)),
  );

function serving(answer: Json): { apiKey: string; baseURL: string; fetch: Fetch } {
  const serve: Fetch = async (...call) => {
    const { format } = (await readRequest(serve, JSON.parse, ...call)).paid!;
    if (format.endsWith('false')) return Response.json(answer);
    const { type, body } = asStream(format, bytesOf(answer));
    return new Response(body as BodyInit, { headers: { 'content-type': type } });
  };
  return { apiKey: 'k', baseURL: 'http://model.invalid', fetch: serve };
}

describe('a whole answer as a stream', () => {
  for (const [name, [answer, path, streamPath = path]] of Object.entries(ANSWERS))
    it(`is complete and has the usage: ${name}`, async () => {
      const { fetch, baseURL } = serving(answer);
      const read = async (to: string, stream: boolean) => {
        const init = { method: 'POST', body: JSON.stringify({ model: 'm', stream }) };
        return (await readRequest(fetch, JSON.parse, baseURL + to, init)).paid!;
      };
      const wanted = await read(streamPath, true);
      assert.ok(canStream((await read(path, false)).format, wanted.format));
      const { type, body } = asStream(wanted.format, bytesOf(answer));
      const parser = new AnswerParser(wanted, new Headers({ 'content-type': type }), 'nothing');
      parser.push(body);
      assert.ok(parser.isWhole);
      assert.deepEqual(parser.usage, { model: 'm', input: 7, output: 5 });
    });

  it("gives the client of the AI SDK's gateway the same text and tool calls", async () => {
    const content = [
      { type: 'text', text: TEXT },
      { type: 'tool-call', toolCallId: 'a', toolName: 'look', input: '{}' },
    ];
    const usage = { inputTokens: { total: 7 }, outputTokens: { total: 5 } };
    const model = createGateway(serving({ content, finishReason: { unified: 'tool-calls' }, usage }))('a/m');
    const tools = { look: { inputSchema: jsonSchema({ type: 'object' }) } };
    const result = streamText({ model, prompt: 'Hi.', tools });
    assert.deepEqual([await result.text, (await result.toolCalls)[0].toolName], [TEXT, 'look']);
  });

  it('is not made from a stream, or for another API', () => {
    assert.ok(!canStream('messages true', 'messages true'));
    assert.ok(!canStream('messages false', 'messages false'));
    assert.ok(!canStream('completions false', 'responses true'));
    assert.ok(!canStream('invoke false', 'invoke true'));
    assert.ok(!canStream('generateContent false', 'streamGenerateContent false'));
  });

  for (const name of ['chat', 'choices'])
    it(`gives OpenAI's client the completion: ${name}`, async () => {
      const [answer] = ANSWERS[name];
      const stream = new OpenAI(serving(answer)).chat.completions.stream({ model: 'm', messages: [] });
      let text = '';
      for await (const chunk of stream) text += chunk.choices[0].delta.content ?? '';
      assert.equal(text, TEXT.repeat(answer.choices.length));
      assert.deepEqual(plain(await stream.finalChatCompletion()), answer);
    });

  for (const [name, expected] of Object.entries({
    response: ['Hm.', 'So.', TEXT, '{"city":"Köln"}'],
    incomplete: ['Hm.', 'No.', 'select', '1 + 1'],
  }))
    it(`gives OpenAI's client the response: ${name}`, async () => {
      const [answer] = ANSWERS[name];
      const stream = new OpenAI(serving(answer)).responses.stream({ model: 'm', input: '' });
      stream.on('response.output_text.delta', ({ snapshot }) => assert.equal(snapshot, TEXT));
      const deltas = [];
      for await (const event of stream) if ('delta' in event) deltas.push(event.delta);
      assert.deepEqual(deltas, expected);
      assert.deepEqual(plain(await stream.finalResponse()), answer);
    });

  it("gives Anthropic's client the message", async () => {
    const [answer] = ANSWERS.message;
    const stream = new Anthropic(serving(answer)).messages.stream({
      model: 'm',
      max_tokens: 9,
      messages: [],
    });
    const deltas: string[] = [];
    for (const event of ['thinking', 'text', 'inputJson'] as const)
      stream.on(event, (delta: string) => deltas.push(delta));
    assert.deepEqual(plain(await stream.finalMessage()), answer);
    assert.deepEqual(deltas, ['Hm.', TEXT, '{"city":"Köln"}', '{}']);
  });

  for (const [name, api] of [
    ['chat', 'chat'],
    ['response', 'responses'],
  ] as const)
    it(`gives streamText what generateText got: ${name}`, async () => {
      const provider = createOpenAI(serving(ANSWERS[name][0]));
      const model = api === 'chat' ? provider.chat('m') : provider.responses('m');
      const call = { model, prompt: 'Hi', tools: { weather: { inputSchema: jsonSchema({}) } } };
      const whole = await generateText(call);
      const stream = streamText(call);
      for await (const part of stream.fullStream) if (part.type === 'error') throw part.error;
      assert.equal(await stream.text, TEXT);
      const messages = plain(whole.response.messages);
      // In a stream, this client keeps the encrypted reasoning only on the last summary.
      if (api === 'responses') delete messages[0].content[0].providerOptions.openai.reasoningEncryptedContent;
      assert.deepEqual(plain((await stream.response).messages), messages);
      assert.deepEqual(await stream.usage, whole.usage);
      assert.equal(await stream.finishReason, 'tool-calls');
    });
});
