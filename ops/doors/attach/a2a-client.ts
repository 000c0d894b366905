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
import { mended } from './a2a-replies.js';
import { useProxyFor } from './proxy.js';
import type { AttachOptions } from './worker.js';

export interface Remote {
  readonly client: Client;
  readonly card: AgentCard;
  /** Rejects with `Away` unless the agent answers a harmless call. */
  knock(): Promise<void>;
}

/** The agent has not taken the call, and may take it later. That is not the fault of the task. */
export class Away extends Error {}
/** A gateway has no answer from the agent, which may have acted on the call. */
class CutOff extends Error {}

const BUSY = [407, 408, 429, 503];
const REFUSED = [401, 403];
const CUT_OFF = [502, 504];
const NOT_CONNECTED = ['ECONNREFUSED', 'ENOTFOUND', 'EAI_AGAIN', 'UND_ERR_CONNECT_TIMEOUT'];
const CARD_TIMEOUT = 10_000;

/** `fetch` reports a failed connection as a TypeError with a cause. */
function causeOf(error: unknown): NodeJS.ErrnoException | undefined {
  return error instanceof TypeError ? (error.cause as NodeJS.ErrnoException | undefined) : undefined;
}

/** Whether the agent has certainly not acted on the call. Only then may a message be sent again. */
export function isAway(error: unknown): boolean {
  return error instanceof Away || NOT_CONNECTED.includes(causeOf(error)?.code ?? '');
}

/** Whether the call got no verdict from the agent, which may or may not have acted on it. */
export function isOutOfReach(error: unknown): boolean {
  return error instanceof Away || error instanceof CutOff || causeOf(error) !== undefined;
}

export function reasonOf(error: unknown): string {
  const cause = causeOf(error);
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
    if (![...BUSY, ...REFUSED, ...CUT_OFF].includes(status)) return mended(response);
    await response.body?.cancel();
    if (CUT_OFF.includes(status)) throw new CutOff(`${origin} answered ${status}`);
    const hint = `: it needs a valid credential in A2A_TOKEN or --a2a-token-file, which goes only to ${url.origin}`;
    throw new Away(`${origin} answered ${status}${REFUSED.includes(status) ? hint : ''}`);
  };
}

/** `url` is that of the card, or the one below which the card lies. Rejects with a CommandError. */
export async function reach(url: URL, options: AttachOptions): Promise<Remote> {
  const cardUrl = new URL(url);
  if (!url.pathname.endsWith('.json'))
    cardUrl.pathname = `${url.pathname.replace(/\/$/, '')}/.well-known/agent-card.json`;
  const settings = { fetchImpl: fetchFor(url, options), legacyCompat: { enabled: true } };
  const cardResolver = new DefaultAgentCardResolver(settings);
  const transports = [new JsonRpcTransportFactory(settings), new RestTransportFactory(settings)];
  const readCard = (): Promise<AgentCard> => cardResolver.resolve(cardUrl.href, cardUrl.href);
  const knock = async (): Promise<void> => {
    await readCard().catch((error: unknown) => {
      // A DOMException is the time-out.
      if (isOutOfReach(error) || error instanceof DOMException) throw new Away(reasonOf(error));
    });
  };
  try {
    useProxyFor([url]);
    const card = await readCard();
    const client = await new ClientFactory({ transports }).createFromAgentCard(card);
    useProxyFor([url, ...card.supportedInterfaces.flatMap((one) => URL.parse(one.url) ?? [])]);
    return { card, client, knock };
  } catch (error) {
    throw new CommandError(
      Exit.failed,
      'NO_A2A_AGENT',
      `${cardUrl.origin}${cardUrl.pathname} gave no usable card: ${reasonOf(error)}`,
      'Start the agent, and give --a2a its URL or that of its card.',
    );
  }
}
