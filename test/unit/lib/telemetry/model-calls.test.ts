import assert from 'node:assert/strict';
import { gzipSync } from 'node:zlib';
import { encodeAnswer, type Origin } from '../../../../lib/client/tasks/models/stored-answer.js';
import {
  type Answer,
  type CallSource,
  MAX_SHOWN_ANSWER,
  type Prompt,
  readAnswer,
  readPrompt,
  type StoredEvent,
} from '../../../../lib/telemetry/model-call-reader.js';
import { messagesOf, type Part, partsOfAnswer } from '../../../../lib/telemetry/model-messages.js';
import type { TaskApi } from '../../../../lib/telemetry/task-api.js';
import { showThrown } from '../../../../lib/telemetry/thrown.js';
import { FORMATS } from '../../../support/model-answers.js';

const shown = (parts: readonly Part[]): string[] =>
  parts.map(({ kind, name, text }) => `${kind}${name ? ` ${name}` : ''}: ${text}`);
const streamOf = (events: readonly (object | string)[]): string =>
  events
    .map((one) => `event: x\r\ndata: ${typeof one === 'string' ? one : JSON.stringify(one)}\r\n\r\n`)
    .join('');
const linesOf = (...events: object[]): string => events.map((one) => JSON.stringify(one)).join('\n');

describe("a model's answer", () => {
  for (const [path, format] of Object.entries(FORMATS))
    it(`of ${path} is read plain and streamed`, () => {
      const calls = ['tool call find: {"id":1}', 'tool call find: {"id":2}'];
      for (const text of ['Two\nlines of text', null]) {
        const { whole, head, tail } = format({
          model: 'm',
          tool: 'find',
          calls: text ? [] : [{ id: 1 }, { id: 2 }],
          text,
          includesUsage: true,
        });
        for (const body of [JSON.stringify(whole, null, 1), streamOf([...head, ...tail])])
          assert.deepEqual(shown(partsOfAnswer(body)), text ? [`text: ${text}`] : calls);
      }
    });

  it('joins the arguments of calls that take turns', () => {
    const piece = (index: number, part: object) => ({
      choices: [{ delta: { tool_calls: [{ index, function: part }] } }],
    });
    const body = streamOf([
      piece(0, { name: 'a', arguments: '{"x"' }),
      piece(1, { name: 'b' }),
      piece(0, { arguments: ':1}' }),
      piece(1, { arguments: '{}' }),
    ]);
    assert.deepEqual(shown(partsOfAnswer(body)), ['tool call a: {"x":1}', 'tool call b: {}']);
  });

  it('of Bedrock and Ollama is read', () => {
    const calls = [{ function: { name: 'find', arguments: { id: 1 } } }];
    const bodies = [
      linesOf({
        output: {
          message: {
            role: 'assistant',
            content: [{ text: 'o k' }, { toolUse: { name: 'find', input: { id: 1 } } }],
          },
        },
      }),
      linesOf(
        { message: { content: 'o ' }, done: false },
        { message: { content: 'k', tool_calls: calls }, done: false },
        { done: true },
      ),
    ];
    for (const body of bodies)
      assert.deepEqual(shown(partsOfAnswer(body)), ['text: o k', 'tool call find: {"id":1}']);
    const generated = linesOf({ thinking: 'hm', done: false }, { response: 'ok', done: true });
    assert.deepEqual(shown(partsOfAnswer(generated)), ['thinking: hm', 'text: ok']);
  });

  it('of any other shape is raw', () => {
    for (const body of ['{"data":[{"embedding":[0.5]}]}', '{"choices":[null]}', '[1]', 'null', 'no JSON', ''])
      assert.deepEqual(partsOfAnswer(body), [{ kind: 'raw', text: body }]);
  });
});

describe('a stored model call', () => {
  const step = (n: number, name: string, data: unknown): StoredEvent => ({
    n,
    checkpoint: { name, ms: 0 },
    data,
  });
  const stored = (value: Uint8Array): StoredEvent => ({
    ...step(9, '@model b-0', Buffer.from(value).toString('base64')),
    encoding: 'base64',
  });
  /** Gives one step a page. */
  const sourceOf = (...steps: StoredEvent[]): CallSource => ({
    api: (async (_method, _path, parameters) => {
      const next = steps.find(({ n }) => n > Number(parameters!.after));
      return { steps: next ? [next] : [], after: next?.n ?? parameters!.after };
    }) as TaskApi,
    download: () => assert.fail('nothing is downloaded'),
  });
  const BODY = '{"response":"grüß","done":true}';

  it('is unpacked in the forms of both SDKs', async () => {
    const values = [
      await encodeAnswer('application/json', Buffer.from(BODY), {} as Origin),
      gzipSync(`application/json;{"outline":null}\n${BODY}`),
    ];
    for (const value of values)
      assert.deepEqual(await readAnswer(sourceOf(), stored(value)), {
        parts: [{ kind: 'text', text: 'grüß' }],
        isCut: false,
      });
    assert.equal(await readAnswer(sourceOf(), stored(values[1].subarray(0, 20))), 'damaged');
  });

  it('is loaded and unpacked only up to a limit', async () => {
    const { parts, isCut } = (await readAnswer(
      sourceOf(),
      stored(gzipSync(Buffer.alloc(2 * MAX_SHOWN_ANSWER, 'x'))),
    )) as Answer;
    assert.deepEqual([parts[0].text.length, isCut], [MAX_SHOWN_ANSWER, true]);
    const payload = { address: 'a', size: 4 * MAX_SHOWN_ANSWER };
    assert.equal(await readAnswer(sourceOf(), { ...step(9, '@model b-0', {}), payload }), 'too large');
    const source = sourceOf({ ...step(1, '@prompt b-0', {}), payload });
    assert.equal(await readPrompt(source, 'task', step(9, '@model b-0', '')), 'too large');
  });

  it('has the last prompt of its name before it, with the parts of earlier prompts', async () => {
    const prompt = (n: number, name: string, digests: string[], parts: object) =>
      step(n, `@prompt ${name}`, { value: { fields: [['input', digests]], parts } });
    const source = sourceOf(
      prompt(1, 'b-0', ['1'], { 1: '"first"' }),
      prompt(3, 'b-0', ['1', '2', 'lost'], { 2: '"second"' }),
      prompt(4, 'c-0', ['3'], { 3: '"parallel"' }),
      prompt(10, 'b-0', ['4'], { 4: '"later"' }),
    );
    const { messages } = (await readPrompt(source, 'task', step(9, '@model b-0', ''))) as Prompt;
    assert.match(messages.map(({ parts }) => parts[0].text).join(), /^first,second,.*no longer stored/);
    assert.equal(await readPrompt(source, 'task', step(9, '@model d-0', '')), 'not stored');
  });

  it("has a prompt with roles, in each vendor's form", () => {
    const requests = [
      {
        instructions: 'Be brief',
        input: [
          { type: 'function_call', name: 'f', arguments: '{}' },
          { type: 'function_call_output', output: 'ok' },
        ],
      },
      {
        system: [{ type: 'text', text: 'Be brief' }],
        messages: [
          { role: 'assistant', content: [{ type: 'tool_use', name: 'f', input: {} }] },
          { role: 'tool', content: [{ type: 'tool_result', content: 'ok' }] },
        ],
      },
      {
        contents: [
          { role: 'assistant', parts: [{ functionCall: { name: 'f', args: {} } }] },
          { parts: [{ functionResponse: { name: 'f', response: 'ok' } }] },
        ],
        systemInstruction: { parts: [{ text: 'Be brief' }] },
      },
    ];
    for (const request of requests)
      assert.deepEqual(
        messagesOf(request).messages.map(({ role, parts }) => `${role} ${shown(parts)}`),
        ['system text: Be brief', 'assistant tool call f: {}', 'tool tool result: ok'],
      );
  });
});

describe('the error of a step', () => {
  it("has TypeScript's stack and causes", () => {
    const error = { name: 'Error', message: 'a', stack: 'Error: a\n    at f', cause: 'b' };
    assert.deepEqual(showThrown(error), { message: 'Error: a', stack: 'Error: a\n    at f\n\nCaused by: b' });
    assert.deepEqual(showThrown({ message: 'a' }), { message: 'a', stack: '' });
  });

  it("has Python's frames and causes", () => {
    const causes = { __cause__: { name: 'httpx:ReadTimeout', message: '', frames: [] } };
    assert.deepEqual(
      showThrown({ name: 'builtins:KeyError', message: 'k', frames: [['app.py', 7, 'find']], causes }),
      {
        message: 'KeyError: k',
        stack:
          'Traceback (most recent call last):\n  File "app.py", line 7, in find\nKeyError: k\n\nCaused by: httpx.ReadTimeout',
      },
    );
  });
});
