/** Tells an asked agent that its asker has given up. Both protocols share it. */
import { agentAddress } from '../../../lib/topics/topic.js';
import { type Cancel, cancelAddress, WITHDRAW } from '../../../lib/wire/cancel.js';
import { Encoding, LANE_CRITICAL } from '../../../lib/wire/frame.js';
import { utf8 } from '../../../lib/wire/text.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import { Run } from '../../live/routing/run.js';
import type { Session } from '../../live/routing/session.js';
import type { ConnectionContext } from './context.js';

/**
 * Notices do not wait for a rate. So that they cannot evade it, a session with a rate may send one for each of its
 * messages, and this many more. Those are for requests that still wait, or that an earlier session sent.
 */
const SPARE_NOTICES = 1024;

/** How many notices each session with a rate has sent. */
const counts = new WeakMap<Session, number>();

/**
 * Sends the notice in the asker's name, and the receiver matches it against that name. So no agent can cancel the
 * request of another. The notice is dropped if the agent is gone, or if the asker may not send to it.
 */
export function cancel(
  { exchange, sessions, maxPayload }: ConnectionContext,
  asker: Session,
  { to, correlation, withdraw }: Cancel,
): void {
  const record = sessions.directory.get(to);
  if (record === null || record.state === 'offline') return;
  if (asker.access !== null && asker.access.topicRefusal(agentAddress(to)) !== null) return;
  if (asker.rate !== null) {
    const count = counts.get(asker) ?? 0;
    if (count >= asker.tally.sent + SPARE_NOTICES) return;
    counts.set(asker, count + 1);
  }
  const { sender } = asker;
  const topic = cancelAddress(record.node, record.sender, to);
  const frame = new FrameWriter(maxPayload).publish({
    topic,
    sender: sender.number,
    from: sender.text,
    // Only this lane passes the backlog of an agent whose handlers are all busy.
    lane: LANE_CRITICAL,
    encoding: Encoding.text,
    payload: utf8(withdraw ? WITHDRAW : ''),
    extensions: { correlation },
  });
  const run = new Run().open(sender, frame, 0, frame.length).setTopic(topic, null);
  run.stamp = exchange.tick();
  const route = exchange.route(topic);
  exchange.deliver(route, run);
  exchange.forward(route.peers, run);
}
