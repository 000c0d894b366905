/** The writer of history-race.test.ts: descriptor 3 is the segment, `argv[2]` the number of records, `argv[3]` its slot. */
import { historyLayout, historyOffset } from '../../shards/base/memory/layout.js';
import { attachSegment } from '../../shards/base/memory/segment.js';
import { HistoryPool } from '../../shards/base/queues/history-pool.js';
import { HistoryWriter } from '../../shards/base/queues/history-ring.js';
import { fillRecord, sizeOf } from './ring-race-record.js';

const segment = attachSegment(3);
const count = Number(process.argv[2]);
const { sizes, buffer } = segment;
const pool = new HistoryPool(buffer, historyOffset(sizes), historyLayout(sizes));
const slot = Number(process.argv[3]);
let writer = new HistoryWriter(pool, slot);
const src = new Uint8Array(1024);
const sender = Buffer.from('ann');
const topic = Buffer.from('race.topic');

function run(): void {
  // Now and then a successor takes over.
  writer = new HistoryWriter(pool, slot);
  for (let i = 0; i < 5000 && writer.next <= count; i++) {
    const number = writer.next;
    fillRecord(src, number);
    writer.write(number % 5, number, sender, topic, src, 0, sizeOf(number), 1);
  }
  if (writer.next <= count) setImmediate(run);
}
run();
