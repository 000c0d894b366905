/** Stores and deletes a task in the data directory that it is given, and prints a line whenever a call has returned. */
import { mkdirSync, writeFileSync, writeSync } from 'node:fs';
import { flushSync } from '../../../../../lib/flush.js';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import { encodeRows, type Row, tombstoneOf } from '../../../../../shards/stored/archive/rows.js';
import { Store } from '../../../../../shards/stored/archive/store.js';
import { journalDir, segmentPath } from '../../../../../shards/stored/journal/directory.js';
import { recordOf, rowOf } from './disk.js';

const dataDir = process.argv[2];
const journal = journalDir(dataDir, 0);
mkdirSync(journal);
writeFileSync(segmentPath(journal, 1), Buffer.alloc(4096, 1), { flush: true });
flushSync(journal);

const store = new Store({ dataDir, flushes: true });
const add = (row: Row): unknown => store.add(atOnce(encodeRows([row])));
const record = recordOf('a');
for (const call of [
  () => add(rowOf(record, { bytes: 50_000 })),
  () => store.vacuum(),
  () => add(tombstoneOf(record, Date.now())),
]) {
  call();
  writeSync(1, 'returned\n');
}
