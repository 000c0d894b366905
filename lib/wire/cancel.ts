/**
 * How an asked agent learns that its asker has given up. See "Cancelling a request" in docs/implementers/protocol.md. Browsers
 * load this file, so it must not import from Node.
 */
import { REPLY_PREFIX } from '../topics/topic.js';
import { MAX_AGENT_ID } from './control.js';
import { MAX_CORRELATION } from './extensions.js';
import type { Fields } from './fields.js';
import { toHex, utf8 } from './text.js';

export interface Cancel {
  /** The asked agent. */
  readonly to: string;
  readonly correlation: Uint8Array;
  /** The request must not start any more. Otherwise it may still start, as its time to live promises. */
  readonly withdraw: boolean;
}

/** The payload of a notice with `withdraw`. Other notices have none. */
export const WITHDRAW = 'withdraw';

/**
 * A notice must not look like a message. So it goes to a reply address, because a client ignores a reply that it does
 * not await. The broker hides a last level that begins with `json-` from JSON clients.
 */
const LAST_LEVEL = '.json-cancel';

/** The topic of the notices for one session. It names the agent too, because sender numbers are reused. */
export function cancelAddress(node: string, sender: number, agentId: string): string {
  return `${REPLY_PREFIX}${node}.${sender.toString(36)}.${agentId}${LAST_LEVEL}`;
}

/** Whether a reply address carries notices. */
export function isCancelAddress(address: string): boolean {
  return address.endsWith(LAST_LEVEL);
}

/** It begins with `json-` for the same reason as LAST_LEVEL. */
const HTTP_LEVEL = '.json-http';

/** The reply address of the HTTP requests that are sent under this sender number. */
export function httpReplyAddress(node: string, sender: number): string {
  return `${REPLY_PREFIX}${node}.${sender.toString(36)}${HTTP_LEVEL}`;
}

/** Whether the directory knows the asker that has this `replyTo`. It does not know HTTP clients. */
export function isOfAgent(replyTo: string): boolean {
  return replyTo.startsWith(REPLY_PREFIX) && !replyTo.endsWith(HTTP_LEVEL);
}

/** The payload of a `cancel` frame. */
export function cancelPayload({ to, correlation, withdraw }: Cancel): Uint8Array {
  return utf8(JSON.stringify({ to, correlation: toHex(correlation), withdraw }));
}

/** Throws BAD_CONTROL. */
export function cancelFrom(f: Fields): Cancel {
  return {
    to: f.text('to', 1, MAX_AGENT_ID),
    correlation: f.bytesOrNull('correlation', 1, MAX_CORRELATION) ?? f.refuse('correlation', 'given'),
    withdraw: f.boolean('withdraw', false),
  };
}
