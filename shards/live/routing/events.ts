/**
 * Publishes the events of the bus to the subscribers of all nodes. They bypass mailboxes, the history, last values and
 * taps, so `Access.takes` sees every delivery.
 */
import { type EventTarget, type EventType, eventTopic } from '../../../lib/topics/events.js';
import { Encoding, LANE_NORMAL } from '../../../lib/wire/frame.js';
import { splitTarget, type TaskRecord } from '../../../lib/wire/task.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import type { Exchange } from './exchange.js';
import { FROM_HERE, Run } from './run.js';

/** An event has only names and two short sentences, so it fits into the smallest `maxPayload`. */
const WRITER = new FrameWriter(16 * 1024);

export function publishEvent(exchange: Exchange, type: EventType, target: EventTarget, fields: object): void {
  const topic = eventTopic(type, target);
  const route = exchange.route(topic);
  if (route.empty) return;
  const { bus } = exchange.senders;
  const frame = WRITER.publish({
    topic,
    sender: bus.number,
    from: bus.text,
    lane: LANE_NORMAL,
    encoding: Encoding.json,
    payload: Buffer.from(JSON.stringify({ type, ...fields })),
  });
  const run = new Run(FROM_HERE).open(bus, frame, 0, frame.length).setTopic(topic, null);
  run.stamp = exchange.tick();
  exchange.offer(route, run);
  exchange.forward(route.peers, run);
}

/** The fields are named, so that a new field of the record stays hidden. */
export function publishFailure(exchange: Exchange, record: TaskRecord): void {
  const { address, to, asker, worker, parent, attempts, error, endedAt: at } = record;
  const fields = { address, to, asker, worker, parent, attempts, cause: error?.cause, at };
  publishEvent(exchange, 'task-failed', splitTarget(to), fields);
}
