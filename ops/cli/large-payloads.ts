/** Large payloads in the answers and event streams of the HTTP API, which has only their address. */
import { Encoding } from '../../lib/wire/frame.js';
import { dataOf, type JsonContent } from '../../lib/wire/json.js';
import { memberText, writeJson } from '../../lib/wire/json-text.js';
import type { Body } from '../../lib/wire/task.js';
import type { HttpClient } from './http-client.js';

/** The payload of the event or the input `json`, which is downloaded if it is large. */
export async function bodyOf(client: HttpClient, json: string): Promise<Body> {
  const { data, encoding, payload } = JSON.parse(json) as JsonContent;
  if (payload !== undefined)
    return { encoding: Encoding[payload.encoding], data: await client.download(payload.url, payload.size) };
  if (typeof data === 'string')
    return { encoding: encoding ? Encoding.bytes : Encoding.text, data: Buffer.from(data, encoding) };
  return { encoding: Encoding.json, data: Buffer.from(memberText(json, 'data') ?? '') };
}

/**
 * `json` is a message or an event. If it has the address of a payload, the result has that payload as its `data`, like a
 * small one. Only the `timestamp` of a message follows it. Rejects like `HttpClient.download`.
 */
export async function withPayload(client: HttpClient, json: string): Promise<string> {
  if (!json.includes('"payload":')) return json;
  const { payload, data: _notice, timestamp, ...fields } = JSON.parse(json);
  if (payload === undefined) return json;
  const { url, size, encoding } = payload as NonNullable<JsonContent['payload']>;
  const bytes = await client.download(url, size);
  const content = dataOf(Encoding[encoding], bytes, 0, bytes.length);
  return writeJson({ ...fields, encoding: content.encoding, data: content.data, timestamp });
}
