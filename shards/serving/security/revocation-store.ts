/** The revocations of a node. The primary keeps them in the data directory, and tells the engines. */
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { describe, FlowbusError } from '../../../lib/errors.js';
import { replaceFile } from '../../../lib/flush.js';
import {
  MAX_REVOCATIONS,
  parseRevocations,
  type Revocation,
  RevocationTable,
} from '../../../lib/security/revocations.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { textOfFile } from '../../../lib/wire/text.js';
import { isRetirement } from './signers.js';

const FILE = 'revocations.json';

/** Gives changes to all running engines, and resolves when they have them. */
type TellEngines = (changes: readonly Revocation[]) => Promise<void>;

export class RevocationStore {
  readonly table = new RevocationTable();
  /** Null for a node without a data directory. */
  readonly #path: string | null;
  readonly #log: NodeLog;
  readonly #tell: TellEngines;
  #hasUnsaved = false;
  /** Resolves when the last write has ended, even if it failed. */
  #writing: Promise<unknown> = Promise.resolve();

  constructor(dataDir: string | undefined, log: NodeLog, tell: TellEngines) {
    this.#path = dataDir === undefined ? null : join(dataDir, FILE);
    this.#log = log;
    this.#tell = tell;
  }

  /** Throws BAD_CONFIG if the file is unusable. A start without it would let revoked tokens in. */
  async load(): Promise<void> {
    if (this.#path === null) return;
    try {
      const revocations = parseRevocations(textOfFile(await readFile(this.#path)));
      if (revocations === null) throw new Error('it is not a list such as [["worker-7", 1767225600]]');
      if (revocations.length > MAX_REVOCATIONS) throw new Error(`it has more than ${MAX_REVOCATIONS} names`);
      this.table.merge(revocations);
    } catch (cause) {
      if ((cause as NodeJS.ErrnoException).code === 'ENOENT') return;
      const message = `${this.#path}: ${describe(cause)}; repair the file, or remove it to forget all revocations`;
      throw new FlowbusError('BAD_CONFIG', message, { cause });
    }
  }

  /**
   * Resolves when all engines have the revocations and the disk has them too. Resolves with false if the node
   * has no data directory. Rejects with CANNOT_REVOKE if the table is full, and with INTERNAL if the write fails.
   */
  async add(revocations: readonly Revocation[]): Promise<boolean> {
    const changes = this.table.merge(revocations);
    const names = changes.filter((change) => !isRetirement(change)).map(([name]) => name);
    this.#hasUnsaved ||= changes.length > 0;
    if (names.length > 0) {
      const whose = names.length === 1 ? names[0] : `${names.length} agents`;
      this.#log.info({ agentIds: names.slice(0, 10) }, `the tokens of ${whose} are revoked`);
    }
    const saved = this.#writing.then(() => this.#save());
    this.#writing = saved.catch(() => {});
    await Promise.all([saved, this.#tell(changes)]);
    const left = revocations.find((revocation) => this.table.lacks(revocation));
    if (left === undefined) return this.#path !== null;
    const message = `${left[0]} is not revoked, because this node remembers ${MAX_REVOCATIONS} revoked names already. Replace the keys that sign tokens. Then stop all nodes, and remove ${FILE} from their data directories.`;
    this.#log.error({ code: 'CANNOT_REVOKE' }, message);
    throw new FlowbusError('CANNOT_REVOKE', message);
  }

  async #save(): Promise<void> {
    if (this.#path === null || !this.#hasUnsaved) return;
    this.#hasUnsaved = false;
    const lines = Array.from(this.table, (revocation) => JSON.stringify(revocation));
    try {
      await replaceFile(this.#path, `[\n${lines.join(',\n')}\n]\n`);
    } catch (cause) {
      this.#hasUnsaved = true;
      const message = `The revocation holds, but this node will forget it when it stops: ${describe(cause)}. Repair the data directory, and revoke again.`;
      this.#log.error({ path: this.#path }, message);
      throw new FlowbusError('INTERNAL', message, { cause });
    }
  }
}
