/** Changes an agent's record over its standing connection. */

import { FlowbusError } from '../../../lib/errors.js';
import { sleep } from '../../../lib/repeating.js';
import type { Update } from '../../../lib/wire/directory-frames.js';
import { mergeOffers } from '../../../lib/wire/offers.js';
import type { AgentRecord, RecordChanges } from '../../live/directory.js';
import type { Session } from '../../live/routing/session.js';
import { recordProblem, stopDroppedWork } from './commands.js';
import type { ConnectionContext } from './context.js';

/**
 * Every engine of the cluster applies an update. So after a burst, an agent gets one in each interval (ms). The
 * updates that arrive meanwhile are merged.
 */
const INTERVAL = 20;
const BURST = 16;

interface Pace {
  /** When the last update was due (monotonic ms). */
  due: number;
  waiting: { readonly changes: RecordChanges; readonly done: Promise<void> } | null;
}

const paces = new WeakMap<Session, Pace>();

/**
 * Resolves when every live shard of the node has the record, and other nodes too if it has a new capability. The
 * caller must keep the session on this shard until then. Throws or rejects with FORBIDDEN or BAD_CONTROL.
 */
export function update(context: ConnectionContext, session: Session, wanted: Update): Promise<void> {
  const pace = paces.getOrInsert(session, { due: Number.NEGATIVE_INFINITY, waiting: null });
  const changes = withWholeOffers({ ...session.agent, ...pace.waiting?.changes }, wanted);
  check(context, session, { ...pace.waiting?.changes, ...changes });
  if (pace.waiting !== null) {
    Object.assign(pace.waiting.changes, changes);
    return pace.waiting.done;
  }
  const { clock } = context.exchange;
  pace.due = Math.max(pace.due, clock - BURST * INTERVAL) + INTERVAL;
  if (pace.due <= clock) return apply(context, session, changes);
  const done = sleep(pace.due - clock).then(() => {
    pace.waiting = null;
    context.exchange.tick('updating an agent');
    // The rights may have changed meanwhile.
    check(context, session, changes);
    return apply(context, session, changes);
  });
  pace.waiting = { changes, done };
  return done;
}

/** An update names only the offers that change. Throws BAD_CONTROL. */
function withWholeOffers(before: AgentRecord, { offers, ...changes }: Update): RecordChanges {
  if (offers === undefined && changes.capabilities === undefined) return changes;
  const capabilities = changes.capabilities ?? before.capabilities;
  return { ...changes, offers: mergeOffers(before.offers, offers ?? {}, capabilities, 'BAD_CONTROL') };
}

function check({ maxPayload }: ConnectionContext, { agent, access }: Session, changes: RecordChanges): void {
  const record = { ...agent, ...changes };
  const problem = recordProblem(record, maxPayload);
  if (problem !== null) throw new FlowbusError('BAD_CONTROL', problem);
  const refusal = access?.rights.recordRefusal(record) ?? null;
  if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
}

async function apply(context: ConnectionContext, session: Session, changes: RecordChanges): Promise<void> {
  if (session.ended) return;
  const before = session.agent.capabilities;
  const addsCapability = changes.capabilities?.some((capability) => !before.includes(capability));
  context.sessions.update(session, changes);
  if (changes.capabilities !== undefined) await stopDroppedWork(context, session);
  await (addsCapability ? context.barrier.recordsKnown() : context.interest.settled());
}
