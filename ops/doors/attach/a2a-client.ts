/** Finds an A2A agent by its card, and gives the official client its credential. */
import { readFileSync } from 'node:fs';
import type { AgentCard } from '@a2a-js/sdk';
import {
  type Client,
  ClientFactory,
  DefaultAgentCardResolver,
  JsonRpcTransportFactory,
  RestTransportFactory,
} from '@a2a-js/sdk/client';
import { describe } from '../../../lib/errors.js';
import { bareToken } from '../../../lib/security/token-text.js';
import { textOfFile } from '../../../lib/wire/text.js';
import { CommandError, Exit } from '../../cli/exit.js';
import { keepingAppend } from './a2a-append.js';
import type { AttachOptions } from './worker.js';

/** The agent can serve no task now. That is not the fault of the task. */
export class Away extends Error {}

const BUSY = [408, 429, 502, 503, 504];
const REFUSED = [401, 403];
const CARD_TIMEOUT = 10_000;

/** Whether the same call may succeed later. `fetch` reports a broken connection as a TypeError with a cause. */
export function isAway(error: unknown): boolean {
  if (!(error instanceof TypeError) || error.cause === undefined) return error instanceof Away;
  // An agent that is silent for five minutes has the task. It would be as slow the next time.
  return (error.cause as NodeJS.ErrnoException).code !== 'UND_ERR_HEADERS_TIMEOUT';
}

export function reasonOf(error: unknown): string {
  const cause = error instanceof TypeError ? (error.cause as NodeJS.ErrnoException | undefined) : undefined;
  return cause?.message || cause?.code || describe(error);
}

/** Reads the file at each call, so that a new credential needs no restart. */
function credentialOf({ a2aTokenFile }: AttachOptions): string {
  let credential = process.env.A2A_TOKEN ?? '';
  try {
    if (a2aTokenFile !== undefined) credential = textOfFile(readFileSync(a2aTokenFile));
  } catch (error) {
    throw new Away(`--a2a-token-file cannot be read: ${describe(error)}`);
  }
  // The error of `fetch` would quote the credential.
  if (/[^ -~]/.test(credential.trim())) throw new Away('the credential must be one line of ASCII');
  return credential.trim();
}

function fetchFor(url: URL, options: AttachOptions): typeof fetch {
  const { a2aHeader } = options;
  return async (target, init) => {
    const headers = new Headers(init?.headers);
    // A card may name any host. Only the one that the user named gets the credential.
    const { origin } = new URL(String(target));
    const credential = origin === url.origin ? credentialOf(options) : '';
    if (credential)
      headers.set(a2aHeader ?? 'authorization', a2aHeader ? credential : `Bearer ${bareToken(credential)}`);
    // At a redirect to another host, `fetch` drops only the header Authorization.
    const redirect = a2aHeader ? 'manual' : 'follow';
    const signal = init?.signal ?? AbortSignal.timeout(CARD_TIMEOUT);
    const response = await fetch(target, { ...init, headers, redirect, signal });
    const { status } = response;
    if (!BUSY.includes(status) && !REFUSED.includes(status)) return response;
    await response.body?.cancel();
    const hint = `: it needs a valid credential in A2A_TOKEN or --a2a-token-file, which goes only to ${url.origin}`;
    throw new Away(`${origin} answered ${status}${REFUSED.includes(status) ? hint : ''}`);
  };
}

/** `url` is that of the card, or the one below which the card lies. Rejects with a CommandError. */
export async function reach(url: URL, options: AttachOptions): Promise<{ client: Client; card: AgentCard }> {
  const cardUrl = new URL(url);
  if (!url.pathname.endsWith('.json'))
    cardUrl.pathname = `${url.pathname.replace(/\/$/, '')}/.well-known/agent-card.json`;
  const settings = { fetchImpl: fetchFor(url, options), legacyCompat: { enabled: true } };
  const cardResolver = new DefaultAgentCardResolver(settings);
  const rest = new RestTransportFactory({ ...settings, fetchImpl: keepingAppend(settings.fetchImpl) });
  const transports = [new JsonRpcTransportFactory(settings), rest];
  try {
    const card = await cardResolver.resolve(cardUrl.href, cardUrl.href);
    return { card, client: await new ClientFactory({ transports }).createFromAgentCard(card) };
  } catch (error) {
    throw new CommandError(
      Exit.failed,
      'NO_A2A_AGENT',
      `${cardUrl.origin}${cardUrl.pathname} gave no usable card: ${reasonOf(error)}`,
      'Start the agent, and give --a2a its URL or that of its card.',
    );
  }
}
