/** An archive without a shard or a thread. */
import { randomBytes } from 'node:crypto';
import type { TaskRecord } from '../../../../../lib/wire/task.js';
import { atOnce, Chores } from '../../../../../shards/base/queues/chores.js';
import { WallClock } from '../../../../../shards/base/runtime/wall-clock.js';
import { COUNTER_CELLS } from '../../../../../shards/base/telemetry/counters.js';
import { addressOf } from '../../../../../shards/live/control/task-address.js';
import type { Exchange } from '../../../../../shards/live/routing/exchange.js';
import { Archive } from '../../../../../shards/stored/archive/archive.js';
import { Retention } from '../../../../../shards/stored/archive/retention.js';
import { bytesOfRecord, encodeRows, type Row } from '../../../../../shards/stored/archive/rows.js';
import { carryOut, Store } from '../../../../../shards/stored/archive/store.js';
import { noCounts } from '../../../../../shards/tasks/index/task-lists.js';
import { lastNeedOfSubtasks } from '../../../../../shards/tasks/life/life.js';
import { NO_BODY, TaskFrames } from '../../../../../shards/tasks/life/messages.js';
import { tempDir } from '../../../../support/temp-dir.js';

export const DAY = 86_400_000;
const frames = new TaskFrames(65_536);

export function recordOf(id: string, given: Partial<TaskRecord> = {}): TaskRecord {
  const { to = 'capability:a', asker = 'ann', parent = null, endedAt = Date.now() } = given;
  const address = addressOf(to, parent ?? asker, id);
  const rest = {
    state: 'done',
    worker: 'wes',
    depth: Number(parent !== null),
    attempts: 1,
    steps: 2,
    question: null,
    startedAt: endedAt,
    updatedAt: endedAt,
    deadlineAt: null,
    conversation: null,
    error: null,
    createdAt: endedAt,
  };
  return { address, id, to, asker, parent, endedAt, ...rest, ...given } as TaskRecord;
}

export function rowOf(record: TaskRecord, { bytes = 0, isRead = true, isRandom = false } = {}): Row {
  const body = { ...NO_BODY, data: isRandom ? randomBytes(bytes) : new Uint8Array(bytes) };
  const messages = bytes === 0 ? [] : [Buffer.from(frames.event({ task: record, kind: 'done' }, body))];
  return { record: bytesOfRecord(record), isRead, messages, parts: [] };
}

export class Disk {
  readonly archive = new Archive();
  readonly retention: Retention;
  readonly counters = new Float64Array(COUNTER_CELLS);
  readonly warnings: string[] = [];
  /** The methods of the store that were called. */
  readonly calls: string[] = [];
  /** The tasks that other homes know, by address. */
  readonly parents = new Map<string, TaskRecord>();
  /** What a list of the cluster's open tasks gives, and the nodes that it lacks. */
  open: TaskRecord[] = [];
  silent: string[] = [];

  constructor(archiveSize = 2 ** 30, dataDir = tempDir('archive')) {
    const store = new Store({ dataDir, flushes: false });
    const warn = (fields: object, message: string): void =>
      void this.warnings.push(`${message} ${JSON.stringify(fields)}`);
    this.archive.open({
      dataDir,
      log: { warn },
      runner: async (call) => {
        this.calls.push(call[0]);
        return carryOut(store, call);
      },
    });
    const exchange = {
      counters: this.counters,
      chores: new Chores(),
      wall: new WallClock(),
      settings: { slot: 0, node: 'a' },
      clock: 0,
      memory: { isShort: false },
    };
    const settings = { archiveSize, taskAge: DAY, archiveAge: 30 * DAY };
    this.retention = new Retention(
      exchange as Exchange,
      this.archive,
      settings,
      async (address) => lastNeedOfSubtasks(this.parents.get(address) ?? null),
      async () => ({ tasks: this.open, cursor: null, counts: noCounts(), missing: this.silent }),
    );
  }

  async add(...rows: Row[]): Promise<number[]> {
    const batch = atOnce(encodeRows(rows));
    if (!(await this.retention.makeRoom(batch.length))) throw this.retention.fullError();
    return this.archive.run('add', batch);
  }

  get ids(): string[] {
    return (
      this.archive.read((db) => db.all<[string]>("SELECT id FROM tasks WHERE id != '' ORDER BY id").flat()) ??
      []
    );
  }
}
