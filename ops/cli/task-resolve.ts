/** `flowbus task resolve`: gives a promise its value. */
import { randomUUID } from 'node:crypto';
import { contextOfValue } from '../../lib/client/encryption/encryption.js';
import { FlowbusError } from '../../lib/errors.js';
import type { Resolution } from '../../lib/wire/promise.js';
import { shortNameOf } from '../../lib/wire/promise-waits.js';
import { encrypted, encryptionOf } from './encryption.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { withoutLineEnd } from './input.js';
import type { Output } from './output.js';
import { type PayloadOptions, payloadOf } from './submission.js';
import { queryOf } from './task-events.js';
import { escapeControl } from './text.js';

export interface ResolveOptions extends PayloadOptions {
  readonly agent?: string;
}

export const RESOLVE_EXAMPLES = `
Each task that waits for the promise gets the value, now or within --ttl. Another value gives NAME_TAKEN. It needs the right
resolve, or an admin right.

Examples:
  flowbus task resolve order paid/17 '{"amount":990}'
  flowbus task resolve order paid/17 --tenant acme --ttl 30d < payment.json
${EXIT_HELP}`;

/** `words` are the capability, unless --agent replaces it, the name and the payload. */
export async function resolvePromise(
  words: readonly string[],
  options: ResolveOptions,
  output: Output,
): Promise<Exit> {
  const { agent } = options;
  const [capability, name, argument, surplus] = agent === undefined ? words : [undefined, ...words];
  if (name === undefined || surplus !== undefined)
    throw new FlowbusError('BAD_OPTION', 'name a capability, or an agent with --agent, and then the promise');
  const to = agent === undefined ? `capability:${capability}` : `agent:${agent}`;
  const client = new HttpClient(options);
  const plain = withoutLineEnd(await payloadOf(argument, options, output));
  const context = (from: string): string => contextOfValue(from, shortNameOf(name), to);
  const payload = await encrypted(await encryptionOf(options), client, plain, context);
  // The request may go to a second broker of --url. The id makes that a repeat.
  const given = { ...options, capability, id: randomUUID() };
  const query = queryOf(given, ['capability', 'agent', 'tenant', 'allTenants', 'ttl', 'waitForWorker', 'id']);
  const answer = await client.ask<Resolution>(
    'POST',
    `/v1/promises/${encodeURIComponent(name)}`,
    query,
    payload,
  );
  const outcome = answer.duplicate ? 'had this value already' : 'is resolved';
  output.line(options.json ? JSON.stringify(answer) : `${escapeControl(name)} ${outcome}`);
  return Exit.ok;
}
