/** Counts the records in the files of journals. */
import { readFileSync } from 'node:fs';
import { journalDir, segmentPath, segmentsIn, slotsIn } from '../../../shards/stored/journal/directory.js';
import { RecordType, walkSegment } from '../../../shards/stored/journal/records.js';

export type Written = { journalMessages: number; journalRecords: number; journalBytes: number };

export class Journals {
  readonly #dataDirs: readonly string[];
  /** By file: the bytes that have been counted. */
  readonly #counted = new Map<string, number>();

  constructor(dataDirs: readonly string[]) {
    this.#dataDirs = dataDirs;
  }

  /** The sums since the previous call. A journal keeps its last 16 MiB, which is more than a round writes. */
  read(): Written {
    const written = { journalMessages: 0, journalRecords: 0, journalBytes: 0 };
    const count = (bytes: Buffer, start: number): void => {
      written.journalRecords++;
      if (bytes[start + 4] === RecordType.message) written.journalMessages++;
    };
    const dirs = this.#dataDirs.flatMap((dataDir) =>
      slotsIn(dataDir).map((slot) => journalDir(dataDir, slot)),
    );
    for (const dir of dirs)
      for (const path of segmentsIn(dir).map((number) => segmentPath(dir, number))) {
        const counted = this.#counted.get(path) ?? 0;
        const rest = readFileSync(path).subarray(counted);
        const { end } = walkSegment(rest, count, (from, to) => rest.subarray(from, to));
        written.journalBytes += end;
        this.#counted.set(path, counted + end);
      }
    return written;
  }
}
