/** Asks an agent of this shard to move to another node, and ends its session if it agrees. */
import { MOVE_ANSWER_TIME } from '../../../lib/wire/addresses.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { type AgentRecord, type Directory, MAX_PAGE } from '../directory.js';
import type { Exchange } from '../routing/exchange.js';
import { Session } from '../routing/session.js';
import type { Sessions } from './sessions.js';

/** How long an agent may take to answer (ms). It is less than the time limit of a query. */
const PATIENCE = 2 * MOVE_ANSWER_TIME;

/** Ends the open question to a session. */
const questions = new WeakMap<Session, (hasMoved: boolean) => void>();

/** Resolves with whether the agent has left for `url`. An agent that cannot or will not move is not disturbed. */
export async function askToMove(sessions: Sessions, agentId: string, url: string): Promise<boolean> {
  const session = sessions.locate(agentId);
  if (!(session instanceof Session) || session.cut !== null || questions.has(session)) return false;
  if (session.sink?.askToMove?.(url) !== true) return false;
  const answer = new Promise<boolean>((resolve) => questions.set(session, resolve));
  const timer = setTimeout(() => questions.get(session)?.(false), PATIENCE);
  const hasMoved = await session.stayUntil(answer);
  clearTimeout(timer);
  questions.delete(session);
  return hasMoved;
}

/** A late or unasked consent counts too, because the agent has stopped sending and waits for the goaway. */
export function answeredMove(
  exchange: Exchange,
  sessions: Sessions,
  session: Session,
  agrees: boolean,
): void {
  questions.get(session)?.(agrees);
  if (!agrees) return;
  session.flush(exchange.tick());
  // A job may have crossed the answer. With this code its mailbox waits for the agent, and counts no failure.
  sessions.end(session, 'DISCONNECTED', 'The agent moves to another node.');
}

/** Adds the record of each online agent to the list of its node, if `byNode` has one. */
export function* listOnline(directory: Directory, byNode: ReadonlyMap<string, AgentRecord[]>): Strides {
  let cursor: string | null = null;
  do {
    const page = directory.query({ online: true }, cursor, MAX_PAGE);
    for (const record of page.records) byNode.get(record.node)?.push(record);
    cursor = page.cursor;
    yield LONG_STRIDE;
  } while (cursor !== null);
}
