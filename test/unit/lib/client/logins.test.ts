import assert from 'node:assert/strict';
import { parseJson } from '../../../../lib/client/tasks/models/json.js';
import { credentialIn } from '../../../../lib/client/tasks/models/logins.js';
import { readRequest } from '../../../../lib/client/tasks/models/request.js';
import cases from '../../../support/logins.json' with { type: 'json' };

const ORIGIN = 'http://127.0.0.1';
const textOf = (body: unknown = ''): string => (typeof body === 'string' ? body : JSON.stringify(body));
const isFree = async (path: string, init: RequestInit): Promise<boolean> =>
  (await readRequest(fetch, parseJson, ORIGIN + path, init)).paid === null;

describe('A login', () => {
  for (const { login, method = 'POST', path, body, headers } of cases.requests)
    it(`is ${login ? '' : 'not '}a ${method} to ${path} ${textOf(body)}`, async () => {
      assert.equal(await isFree(path, { method, body: textOf(body), headers }), login);
    });

  it('may have a form that is no string', async () => {
    const body = new URLSearchParams({ Action: 'GetSessionToken' });
    assert.ok(await isFree('/', { method: 'POST', body }));
  });
});

describe('A response', () => {
  for (const { credential, body, headers, request } of cases.responses)
    it(`has ${credential ?? 'no credential'} in ${textOf(body || headers)}`, () => {
      const sent = { method: 'POST', url: new URL(ORIGIN), headers: new Headers(), text: textOf(request) };
      assert.equal(credentialIn(new Headers(Object(headers)), textOf(body), sent) ?? null, credential);
    });
});
