import assert from 'node:assert/strict';
import { providerOf } from '../../lib/client/providers.js';
import { AnswerParser } from '../../lib/client/tasks/models/answer-parser.js';
import { pauseAfter } from '../../lib/client/tasks/models/refusals.js';
import type { PaidRequest } from '../../lib/client/tasks/models/request.js';
import { FORMATS } from '../support/model-answers.js';

const TEXT = { type: 'response.output_text.delta', delta: 'Text.' };

/** Feeds the events byte by byte. */
function parse(events: readonly unknown[]): AnswerParser {
  const parser = new AnswerParser(
    { api: 'known', model: 'm', format: '', input: 7, maxOutput: 0 } as PaidRequest,
    new Headers({ 'content-type': 'text/event-stream' }),
    'unknown',
  );
  const lines = events.map((event) => `data:${event === '[DONE]' ? event : JSON.stringify(event)}\r\n\r\n`);
  for (const byte of Buffer.from(`: ping\r\n\r\n${lines.join('')}`)) parser.push(Uint8Array.of(byte));
  parser.end();
  return parser;
}

describe("A model's answer", () => {
  for (const [path, format] of Object.entries(FORMATS))
    it(`to ${path} is whole only with its last event, whatever its text says`, () => {
      const text = 'é [DONE] message_stop "tool_calls" finishReason';
      const { head, tail } = format({ model: 'm', tool: '', calls: [], text, includesUsage: true });
      assert.deepEqual([parse(head).isBroken, parse(head).hasToolCall], [true, false]);
      const { input, output, estimated } = parse([...head, ...tail]).usage!;
      assert.deepEqual([input, output, estimated], [100, 20, undefined]);
    });

  it('is broken without any event, or with an unfinished choice', () => {
    assert.ok(parse([]).isBroken);
    assert.ok(
      parse([{ choices: [{ index: 1 }] }, { choices: [{ index: 0, finish_reason: 'stop' }] }]).isBroken,
    );
  });

  for (const type of [
    'custom_tool_call',
    'shell_call',
    'local_shell_call',
    'apply_patch_call',
    'computer_call',
    'mcp_approval_request',
  ])
    it(`is held back from a ${type} on`, () => {
      const created = { type: 'response.created', response: {} };
      const parser = parse([
        created,
        { type: 'response.output_item.added', item: { type, call_id: 'a' } },
        TEXT,
      ]);
      assert.equal(parser.deliverable, parse([created]).deliverable);
      assert.match(parser.heartbeat, /"keepalive"/);
    });

  it('is held back from an unknown item on, until text follows', () => {
    const events = [
      { type: 'response.created' },
      { type: 'response.output_item.added', item: { type: 'novel' } },
    ];
    assert.equal(parse(events).deliverable, parse(events.slice(0, 1)).deliverable);
    assert.equal(parse([...events, TEXT]).heartbeat, '');
    assert.ok(parse([...events, TEXT]).deliverable > JSON.stringify([events, TEXT]).length);
  });

  it('is held back whole if its format is unknown, and is estimated from its text', () => {
    const parser = parse([{ kind: 'piece', words: 'x'.repeat(395) }]);
    assert.deepEqual([parser.deliverable, parser.isBroken, parser.heartbeat], [0, false, ':\n\n']);
    assert.deepEqual(parser.usage, { model: 'm', input: 7, output: 100, estimated: true });
  });

  it('has a provider, which is that of the host or else that of the API', () => {
    const urls = [
      'a.openai.azure.com/openai/v1/responses',
      'api.groq.com/openai/v1/chat/completions',
      'gateway/v1/messages',
      'gateway/v1/responses',
    ];
    assert.deepEqual(
      urls.map((url) => providerOf(`https://${url}`)),
      ['azure.ai.openai', 'groq', 'anthropic', 'openai'],
    );
  });

  it('gets an estimate if its counts are no counts', () => {
    const event = { choices: [null], usage: { prompt_tokens: -1, completion_tokens: '9' } };
    assert.deepEqual(parse([event, '[DONE]']).usage, { model: 'm', input: 7, output: 0, estimated: true });
  });

  it('states the pause after a 429 in any usual form', async () => {
    const pause = (headers: Record<string, string>, body = '') =>
      pauseAfter(new Response(body, { headers }), 1);
    assert.equal(await pause({ 'retry-after-ms': '20.5', 'retry-after': '1' }), 21);
    assert.equal(await pause({ 'retry-after': '3' }), 3000);
    assert.equal(await pause({ 'retry-after': new Date(Date.now() + 1e7).toUTCString() }), 300_000);
    assert.equal(await pause({}, '{"retryDelay": "2.5s"}'), 2500);
    assert.equal(await pause({ 'retry-after': 'soon' }), 1000);
  });
});
