/** The client of a session or of an HTTP request, as tasks and payloads know it. */
import type { Rights } from '../../../lib/security/rights.js';
import type { Session } from '../../live/routing/session.js';
import type { PayloadClient } from '../../stored/payloads/payloads.js';

export function clientOfSession({ agent, access }: Session): PayloadClient {
  return { name: agent.agentId, rights: access?.rights };
}

/** Tasks and payloads belong to the token's agent, as they do over a WebSocket. */
export function clientOfRequest(rights: Rights): PayloadClient {
  return { name: rights.identity.name, rights };
}
