/** Answers the question for one topic's last value, in both protocols. It makes no subscription. */

import { FlowbusError } from '../../../lib/errors.js';
import { topicProblem } from '../../../lib/topics/topic.js';
import { BatchReader } from '../../../lib/wire/batch.js';
import { DEFAULT_MAX_PAYLOAD } from '../../../lib/wire/frame.js';
import { PastKind } from '../../../lib/wire/past.js';
import type { Session } from '../../live/routing/session.js';
import { checkSubscribing } from './commands.js';
import type { ConnectionContext } from './context.js';
import { type JsonMessageOut, pastMessageOf, pastOf } from './json-message.js';

const FRAME = new Uint8Array(DEFAULT_MAX_PAYLOAD);
const reader = new BatchReader();

/** The `past` frame with the value, or null if there is none. Use it at once, because all calls share its bytes. */
export function lastValueFrame(
  { retained, exchange: { clock } }: ConnectionContext,
  { access }: Session,
  topic: string,
  reference: number,
): Uint8Array | null {
  const problem = topicProblem(topic);
  if (problem !== null) throw new FlowbusError('BAD_TOPIC', `${problem}.`);
  checkSubscribing([topic], access?.rights);
  const value = retained.find(topic);
  if (value === undefined || value.isEmpty || value.hasExpired(clock)) return null;
  return FRAME.subarray(0, value.toPast(FRAME, reference, 0, clock, PastKind.answer));
}

/** The value as a message of the JSON protocol, or null if there is none. */
export function lastMessage(
  context: ConnectionContext,
  session: Session,
  topic: string,
): JsonMessageOut | null {
  const frame = lastValueFrame(context, session, topic, 1);
  if (frame === null) return null;
  reader.open(frame, 0, frame.length, frame.length);
  reader.next();
  const past = pastOf(reader);
  return past && pastMessageOf(frame, { ...past, kind: PastKind.retained });
}
