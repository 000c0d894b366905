/** Keeps the record in the data directory. A node runs on without the file, because other nodes have the record too. */
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { replaceFile } from '../../../lib/flush.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { textOfFile } from '../../../lib/wire/text.js';
import type { KeptEntry } from '../../live/control/queries/recovery.js';
import { keptEntries } from '../../live/control/queries/recovery.js';
import type { RecoveryRecord } from './record.js';

export class RecordFile {
  /** Null without a data directory. */
  readonly #path: string | null;
  readonly #record: RecoveryRecord;
  readonly #log: NodeLog;
  #writing = Promise.resolve();
  /** The serial of the last change that the file has. */
  #saved = 0;
  #isFailing = false;

  constructor(dataDir: string | undefined, record: RecoveryRecord, log: NodeLog) {
    this.#path = dataDir === undefined ? null : join(dataDir, 'recovery.json');
    this.#record = record;
    this.#log = log;
  }

  /** Never rejects. */
  async load(): Promise<void> {
    const path = this.#path;
    if (path === null) return;
    try {
      const entries: unknown = JSON.parse(textOfFile(await readFile(path)));
      if (!keptEntries(entries)) throw new Error('it is not a list of entries');
      this.#record.merge(entries as KeptEntry[]);
      this.#saved = this.#record.serial;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
        this.#log.warn({ err: error, path }, 'the record of recovery cannot be read, and begins anew');
    }
  }

  /** Writes the record if it has changed, after any earlier write. Never rejects. */
  save(): Promise<void> {
    this.#writing = this.#writing.then(() => this.#write());
    return this.#writing;
  }

  async #write(): Promise<void> {
    const path = this.#path;
    const { serial } = this.#record;
    if (path === null || serial === this.#saved) return;
    try {
      const lines = this.#record.entries.map((entry) => JSON.stringify(entry));
      await replaceFile(path, `[\n${lines.join(',\n')}\n]\n`);
      this.#saved = serial;
      this.#isFailing = false;
    } catch (error) {
      if (!this.#isFailing)
        this.#log.warn(
          { err: error, path },
          'the record of recovery cannot be written, so a restart loses it',
        );
      this.#isFailing = true;
    }
  }
}
