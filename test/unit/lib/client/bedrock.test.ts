import assert from 'node:assert/strict';
import { AnswerParser, type Holding } from '../../../../lib/client/tasks/models/answer-parser.js';
import { parseJson } from '../../../../lib/client/tasks/models/json.js';
import { readRequest } from '../../../../lib/client/tasks/models/request.js';
import { AWS_EVENTS, awsMessage } from '../../../support/aws-events.js';
import cases from '../../../support/bedrock-streams.json' with { type: 'json' };

async function parsed(api: string, headers: HeadersInit, chunks: Uint8Array[], holding: Holding = 'unknown') {
  const init = { method: 'POST', body: '{"messages":[]}' };
  const { paid } = await readRequest(fetch, parseJson, `http://127.0.0.1/model/m/${api}`, init);
  const parser = new AnswerParser(paid!, new Headers(headers), holding);
  for (const chunk of chunks) parser.push(chunk);
  parser.end();
  return parser;
}

describe('An answer of Bedrock', () => {
  for (const { title, api, events, passes, usage, isBroken = false, status } of cases)
    it(`is read, whole or byte by byte: ${title}`, async () => {
      const messages = events.map(awsMessage);
      const stream = Buffer.concat(messages);
      for (const chunks of [[stream], Array.from(stream, (byte) => Uint8Array.of(byte))]) {
        const parser = await parsed(api, AWS_EVENTS, chunks);
        assert.deepEqual(parser.usage, usage && { model: 'm', ...usage });
        assert.equal(parser.deliverable, Buffer.concat(messages.slice(0, passes)).length);
        assert.deepEqual([parser.isBroken, parser.refusal?.status], [isBroken, status]);
        assert.deepEqual(parser.errorEvent, status && new Uint8Array(messages.at(-1)!));
      }
    });

  it('is estimated and passed on if it is no stream of AWS after all', async () => {
    const parser = await parsed('converse-stream', AWS_EVENTS, [Buffer.from('x'.repeat(40))], 'nothing');
    assert.deepEqual([parser.isBroken, parser.deliverable, parser.usage?.output], [false, 40, 10]);
  });

  it('has its counts in headers if it is no stream', async () => {
    const headers = { 'x-amzn-bedrock-input-token-count': '7', 'x-amzn-bedrock-output-token-count': '9' };
    const parser = await parsed('invoke', headers, [Buffer.from('{"generation":"So."}')]);
    assert.deepEqual(parser.usage, { model: 'm', input: 7, output: 9 });
  });
});
