/** The acting node exchanges the changes of the record with each other node. */
import { sleep } from '../../../lib/repeating.js';
import type { Changes, RecoveryCall } from '../../live/control/queries/recovery.js';
import { expectAnswer } from '../../serving/admin/answers.js';
import type { ClusterClient } from './cluster-client.js';
import type { RecoveryRecord } from './record.js';

/** A node that takes longer (ms) holds nothing up. Its exchange goes on in the background. */
const PATIENCE = 1500;

/** How far the exchange with one run of a node has come, as serials. */
interface Position {
  run: string;
  given: number;
  taken: number;
  running: Promise<void> | null;
}

export class RecordSync {
  readonly #record: RecoveryRecord;
  readonly #cluster: Pick<ClusterClient, 'one'>;
  readonly #positions = new Map<string, Position>();

  constructor(record: RecoveryRecord, cluster: Pick<ClusterClient, 'one'>) {
    this.#record = record;
    this.#cluster = cluster;
  }

  /** Resolves when these nodes have the same record as this one, or have had the time. Never rejects. */
  async exchangeWith(nodes: readonly string[]): Promise<void> {
    for (const node of this.#positions.keys()) if (!nodes.includes(node)) this.#positions.delete(node);
    const exchanges = nodes.map((node) => {
      const position = this.#positions.getOrInsert(node, { run: '', given: 0, taken: 0, running: null });
      position.running ??= this.#exchange(node, position);
      return position.running;
    });
    await Promise.race([Promise.all(exchanges), sleep(PATIENCE, { ref: false })]);
  }

  /** The other node's half of an exchange. */
  answer({ changes, run, after }: RecoveryCall & { call: 'exchange' }): Changes {
    this.#record.merge(changes.entries, changes.now);
    return this.#record.changesAfter(run === this.#record.run ? after : 0);
  }

  async #exchange(node: string, position: Position): Promise<void> {
    const record = this.#record;
    try {
      for (let isComplete = false; !isComplete;) {
        const { run, given, taken: after } = position;
        const ours = record.changesAfter(given);
        const call: RecoveryCall = { call: 'exchange', changes: ours, run, after };
        const { changes } = expectAnswer(await this.#cluster.one(node, { op: 'recovery', call }), 'changes');
        record.merge(changes.entries, changes.now);
        // A node that has restarted may have lost what it was given before.
        position.given = changes.run === run || given === 0 ? ours.upTo : 0;
        position.run = changes.run;
        position.taken = changes.upTo;
        isComplete = position.given === record.serial && changes.upTo === changes.latest;
      }
    } catch {
      // The next round asks a silent node again.
    }
    position.running = null;
  }
}
