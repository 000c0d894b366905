/**
 * Compares the memory that the node really uses with its limit, and tells the engines when it runs short.
 * The memory plan bounds the large parts (lib/config/memory-plan.ts). The guard catches their sum, and all that the plan leaves out.
 */

import { type MemoryLimit, memoryLimit, type ReadFile, usableMemory } from '../../../lib/config/cgroup.js';
import { pagingDiskOf } from '../../../lib/config/disk.js';
import { type BrokerConfig, formatSize } from '../../../lib/config/index.js';
import { memoryNeeded } from '../../../lib/config/memory-plan.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { MemoryLevel } from '../../live/routing/memory-pressure.js';
import type { RecoveryRecord } from '../recovery/record.js';
import type { MemoryMessage } from './engine-protocol.js';
import { privateMemoryOf } from './procfs.js';

const MIB = 1024 * 1024;

/** By level: the fraction of the limit at which it begins. */
const MARKS = [0, 0.8, 0.9];
/** A level ends this far below its mark, or after any use below the mark for `CALM_TIME` ms. */
const MARGIN = 0.05;
const CALM_TIME = 5000;
/** The guard looks again before a node that grows by this many bytes a millisecond could reach the first mark. */
const FASTEST_GROWTH = MIB;
const SHORTEST_PAUSE = 50;
const LONGEST_PAUSE = 1000;

/** Other processes lower the limit to this at most. So a small node in a full container keeps some room to react. */
const LEAST_LIMIT = 256 * MIB;

/** A level comes and goes while consumers work. The record keeps one entry for shortages this close together (ms). */
const SAME_SHORTAGE = 10_000;

const EFFECTS = [
  'The node takes all messages again.',
  'The node refuses assured messages and tasks. Add consumers, or give it more memory.',
  'The node holds live publishers, and refuses assured messages and tasks. Add consumers, or give it more memory.',
];
const SOURCES = {
  setting: 'as the setting memory says',
  container: 'the limit of its container',
  machine: 'all that the machine has',
};

/** Turns readings of the use into a level. */
export class MemoryLevels {
  #level: MemoryLevel = MemoryLevel.normal;
  /** When the use was last at the mark of the level (ms). */
  #reachedAt = 0;

  /** `fraction` is the use divided by the limit. */
  next(fraction: number, now: number): MemoryLevel {
    const reached = MARKS.findLastIndex((mark) => fraction >= mark) as MemoryLevel;
    const hasFallen = fraction < MARKS[this.#level] - MARGIN || now - this.#reachedAt >= CALM_TIME;
    if (reached >= this.#level || hasFallen) {
      this.#level = reached;
      this.#reachedAt = now;
    }
    return this.#level;
  }
}

export interface MemoryGuardOptions {
  node: string;
  record: Pick<RecoveryRecord, 'report'>;
  /** The running engines, each with the resident bytes that it last reported. */
  engines(): readonly { readonly pid: number | undefined; readonly resident: number }[];
  /** The memory that the engines share. */
  sharedBytes(): number;
  /** Called at each change of the level, and about once a second. */
  tell(message: MemoryMessage): void;
  log: NodeLog;
  /** Reads the files of the container. */
  read?: ReadFile;
}

export class MemoryGuard {
  readonly #limit: MemoryLimit;
  readonly #options: MemoryGuardOptions;
  readonly #levels = new MemoryLevels();
  #level: MemoryLevel = MemoryLevel.normal;
  #toldAt = Number.NEGATIVE_INFINITY;
  /** The highest level of the present shortage, and when the node was last short. */
  #worst: MemoryLevel = MemoryLevel.normal;
  #shortAt = Number.NEGATIVE_INFINITY;
  #timer: NodeJS.Timeout | undefined;

  constructor(memory: number, options: MemoryGuardOptions) {
    this.#limit = memoryLimit(memory, options.read);
    this.#options = options;
  }

  get isShort(): boolean {
    return this.#level !== MemoryLevel.normal;
  }

  /** Logs the limit, and warns if the settings allow more. `processes` is the most that the node may have. */
  describe(config: BrokerConfig, processes: number): void {
    const { log } = this.#options;
    const { bytes: limit, source } = this.#limit;
    log.info({ limit, source }, `the node may use ${rounded(limit)} of memory, ${SOURCES[source]}`);
    const isPaged = pagingDiskOf(config.dataDir) !== null;
    const needed = memoryNeeded(config, processes, isPaged);
    if (needed <= limit) return;
    log.warn(
      { setting: 'memory', limit, needed },
      `the settings allow ${rounded(needed)} of memory, so the node may refuse messages before it reaches them: give it more, or lower ${isPaged ? 'shards' : 'shards, journalSize'} or payloadPool`,
    );
  }

  /** Looks now, and again until `stop`. */
  watch(): void {
    const { used, limit } = this.#measure();
    const now = performance.now();
    const level = this.#levels.next(used / limit, now);
    const isChange = level !== this.#level;
    if (isChange) this.#log(level, used, limit);
    this.#level = level;
    if (this.isShort) this.#shortAt = now;
    if (isChange || now - this.#toldAt >= LONGEST_PAUSE - SHORTEST_PAUSE) {
      this.#toldAt = now;
      this.#options.tell({ type: 'memory', level, limit, used });
      this.#writeRecord(now, limit);
    }
    const pause = (limit * MARKS[MemoryLevel.refusing] - used) / FASTEST_GROWTH;
    this.#timer = setTimeout(() => this.watch(), Math.max(SHORTEST_PAUSE, Math.min(LONGEST_PAUSE, pause)));
  }

  stop(): void {
    clearTimeout(this.#timer);
  }

  /**
   * What other processes hold in the container lowers the limit. It is not the node's use: the node cannot free it,
   * and would refuse messages for ever with gigabytes to spare.
   */
  #measure(): { used: number; limit: number } {
    let own = this.#options.sharedBytes();
    own += privateMemoryOf(process.pid) ?? process.memoryUsage.rss();
    for (const { pid, resident } of this.#options.engines()) own += privateMemoryOf(pid) ?? resident;
    const room = usableMemory(this.#options.read, Number.POSITIVE_INFINITY);
    const limit = Math.min(this.#limit.bytes, Math.max(own + room, LEAST_LIMIT));
    return { used: Math.max(own, limit - room), limit };
  }

  #writeRecord(now: number, limit: number): void {
    const { node, record } = this.#options;
    const isOver = now - this.#shortAt >= SAME_SHORTAGE;
    this.#worst = isOver ? MemoryLevel.normal : (Math.max(this.#worst, this.#level) as MemoryLevel);
    const whole =
      limit < this.#limit.bytes
        ? 'the memory that its container has left for it'
        : `its ${rounded(limit)} of memory`;
    const why = `The node has used over ${100 * MARKS[this.#worst]} % of ${whole}.`;
    const finding = { subject: { kind: 'node', name: node }, why, what: EFFECTS[this.#worst] } as const;
    record.report('memory', isOver ? [] : [finding], EFFECTS[MemoryLevel.normal]);
  }

  #log(level: MemoryLevel, used: number, limit: number): void {
    const text = `${rounded(used)} of ${rounded(limit)} of memory are in use. ${EFFECTS[level]}`;
    const fields = { pressure: level, used, limit };
    if (level === MemoryLevel.normal) this.#options.log.info(fields, text);
    else this.#options.log.warn({ ...fields, code: 'MEMORY_FULL' }, text);
  }
}

function rounded(bytes: number): string {
  return formatSize(Math.round(bytes / MIB) * MIB);
}
