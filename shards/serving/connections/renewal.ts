/** Replaces the token of a session over its standing connection. */
import { FlowbusError } from '../../../lib/errors.js';
import type { Identity } from '../../../lib/security/identity.js';
import type { Session } from '../../live/routing/session.js';
import type { ConnectionContext } from './context.js';

/** A renewal costs a signature check and a review of all subscriptions, so a session gets few in each period. */
const MAX_RENEWALS = 10;
const PERIOD = 1000;

interface Pace {
  /** When the period began (monotonic ms), and the renewals since. */
  since: number;
  count: number;
  /** A token is being verified. Two at a time could take effect in the wrong order. */
  isBusy: boolean;
}

const paces = new WeakMap<Session, Pace>();

/**
 * Verifies the token like that of a hello, and gives the session its rights. Throws LIMIT_REACHED, and rejects
 * with RENEWAL_REFUSED. The old token then stays in force.
 */
export function renew(context: ConnectionContext, session: Session, token: string): Promise<void> {
  const { clock } = context.exchange;
  const pace = paces.getOrInsert(session, { since: clock, count: 0, isBusy: false });
  if (clock - pace.since >= PERIOD) Object.assign(pace, { since: clock, count: 0 });
  if (pace.isBusy || pace.count === MAX_RENEWALS)
    throw new FlowbusError(
      'LIMIT_REACHED',
      `An agent may renew its token ${MAX_RENEWALS} times a second, and must wait for each answer.`,
    );
  pace.count++;
  pace.isBusy = true;
  return session.stayUntil(replaceToken(context, session, token)).finally(() => {
    pace.isBusy = false;
  });
}

async function replaceToken(context: ConnectionContext, session: Session, token: string): Promise<void> {
  const { authorise, exchange, guard, tokens } = context;
  // A broker that needs no token ignores the one in a hello too.
  if (authorise === null) return;
  const { sink } = session;
  let identity: Identity;
  try {
    identity = await authorise(token, session.agent.agentId);
  } catch (error) {
    throw error instanceof FlowbusError ? refused(error.message) : error;
  }
  // Another connection may have resumed the session meanwhile, with a token of its own.
  if (session.sink !== sink) return;
  exchange.tick('renewing a token');
  const rights = guard.rightsOf(identity);
  const refusal = rights.recordRefusal(session.agent);
  if (refusal !== null) throw refused(refusal);
  guard.grant(session, rights);
  tokens.renewed(session);
  guard.review(session);
}

function refused(reason: string): FlowbusError {
  return new FlowbusError(
    'RENEWAL_REFUSED',
    `The new token is refused, and the old one stays in force: ${reason}`,
  );
}
