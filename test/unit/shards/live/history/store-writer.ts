/** A writer of value-store.test.ts. It takes no lock, like an engine that has lost it. */
import { workerData } from 'node:worker_threads';
import { OFFSET_FLAGS } from '../../../../../lib/wire/frame.js';
import { RetainedValue } from '../../../../../shards/live/history/retained-value.js';
import { ValueStore } from '../../../../../shards/live/history/value-store.js';

const { buffer, slot, topics } = workerData as { buffer: ArrayBuffer; slot: number; topics: string[] };
const store = new ValueStore(buffer, 0, buffer.byteLength);
for (let i = 0; ; i++) {
  const topic = topics[i % topics.length];
  // Each byte of the frame says how long it is.
  const mark = 10 + (i % 199);
  const frame = new Uint8Array(5 * mark).fill(mark);
  frame[OFFSET_FLAGS] = 0;
  if (!store.reserve(topic, frame.length)) throw new Error('The store has lost its free cells.');
  store.put(RetainedValue.of(slot, 1, new Uint8Array(0), topic, frame));
}
