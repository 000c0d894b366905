/** `--encryption-key-file` for the commands that use HTTP. Commands that connect as an agent leave encryption to the SDK. */
import { nodeCiphers } from '../../lib/client/encryption/ciphers-node.js';
import { contextOfMessage, type Encryption, NO_ENCRYPTION } from '../../lib/client/encryption/encryption.js';
import { FAILURE_EVENTS, revealFailure } from '../../lib/client/encryption/error-texts.js';
import { openEncryption } from '../../lib/client/encryption/keys.js';
import { EncodedPayload } from '../../lib/client/payload.js';
import { idTaken, isSameContent } from '../../lib/wire/content.js';
import { isEncrypted } from '../../lib/wire/encrypted.js';
import { Encoding } from '../../lib/wire/frame.js';
import { dataOf } from '../../lib/wire/json.js';
import { memberText, writeJson } from '../../lib/wire/json-text.js';
import { type TaskRecord, topicOfTarget } from '../../lib/wire/task.js';
import type { HttpClient } from './http-client.js';
import { bodyOf } from './large-payloads.js';
import { type ClientOptions, encryptionKeysOf } from './options.js';
import { pathOf } from './task-events.js';

/** Rejects with BAD_OPTION. */
export async function encryptionOf(options: ClientOptions): Promise<Encryption> {
  const keys = encryptionKeysOf(options);
  return keys === undefined ? NO_ENCRYPTION : openEncryption('--encryption-key-file', keys, nodeCiphers);
}

/** `contextOf` gets the name under which the broker knows the client. */
export async function encrypted(
  encryption: Encryption,
  client: HttpClient,
  payload: EncodedPayload,
  contextOf: (from: string) => string | Promise<string>,
): Promise<EncodedPayload> {
  if (!encryption.encrypts) return payload;
  const { name } = await client.ask<{ name: string }>('GET', '/v1/whoami');
  const body = encryption.encrypt({ encoding: payload.encoding, data: payload.bytes }, await contextOf(name));
  return new EncodedPayload(body.data, body.encoding);
}

/** The broker cannot compare an encrypted payload with the input of the task that its id has found. Rejects with TASK_ID_TAKEN. */
export async function checkSameInput(
  client: HttpClient,
  encryption: Encryption,
  task: TaskRecord,
  sent: EncodedPayload,
): Promise<void> {
  const context = contextOfMessage(task.asker, topicOfTarget(task.to));
  const query = new URLSearchParams({ createdAt: String(task.createdAt), history: 'true' });
  const input = memberText(await client.askText('GET', pathOf(task.address, '/input'), query), 'input')!;
  if (input === 'null') return;
  const first = await bodyOf(client, input);
  const plain = isEncrypted(first.encoding, first.data) ? encryption.decrypt(first.data, context) : first;
  if (!isSameContent(plain, encryption.decrypt(sent.bytes, context))) throw idTaken(task);
}

/** `json` is a message, an event or an input. The result has its plain payload as `data`, less `skip` bytes. Throws CANNOT_DECRYPT. */
export function decrypted(
  encryption: Encryption,
  json: string,
  contextOf: (fields: Record<'from' | 'kind' | 'topic', string> & { origin?: string }) => string,
): string {
  if (!json.includes('"base64"') && !json.includes('"encrypted:')) return json;
  const { data, encoding, timestamp, skip = 0, ...fields } = JSON.parse(json);
  // An event that is hidden from this token has empty bytes as its data.
  if (FAILURE_EVENTS.includes(fields.kind) && encoding === undefined)
    return JSON.stringify({ ...fields, data: revealFailure(encryption, data) });
  const bytes = encoding === 'base64' ? Buffer.from(data, 'base64') : null;
  if (bytes === null || !isEncrypted(Encoding.bytes, bytes)) return json;
  const plain = encryption.decrypt(bytes, contextOf(fields));
  const content = dataOf(plain.encoding, plain.data, skip, plain.data.length);
  return writeJson({ ...fields, encrypted: true, encoding: content.encoding, data: content.data, timestamp });
}
