/** Divides the memory of a node among its parts. From 8 GiB and 256 MiB a shard on, no part shrinks. */

const KIB = 1024;
const MIB = 1024 * KIB;

/** The defaults of the settings that take memory. */
export interface MemorySettings {
  readonly shards: number;
  /** For a journal whose messages stay in memory, see `journalOnDisk`. */
  readonly journalSize: number;
  readonly mailboxMessages: number;
  readonly deadLetterSize: number;
  readonly historySize: number;
  readonly retainedSize: number;
  readonly payloadPool: number;
  readonly backlog: number;
}

export interface MemoryPlan {
  readonly settings: MemorySettings;
  /** For the backlogs of all agents, and for those of the links to all other nodes. */
  readonly agentBacklogs: number;
  readonly nodeBacklogs: number;
  /** The rings between the engines shrink until the shared memory fits into this. */
  readonly segment: number;
  /** For the message ids by which one shard recognises duplicates. */
  readonly knownIds: number;
  /** The messages of open tasks in one mailbox: a task's input, and each of its events. */
  readonly taskMessages: number;
  /** The least that V8 must allow the heap of an engine. */
  readonly heap: number;
  /** A shard may allocate this much between two small collections. V8 takes up to three times as much for it. */
  readonly young: number;
}

/**
 * Open tasks get half of the memory less this. On a small node, a whole half and the idle processes would reach the
 * guard's mark, which refuses the tasks of all other capabilities too.
 */
const SPARED_BY_TASKS = 32 * MIB;

/**
 * The portions add up to more than the whole, because the parts are rarely full at once. The primary's guard steps in
 * when they are. All sizes are in bytes.
 */
export function memoryPlanFor(memory: number): MemoryPlan {
  const portion = (divisor: number, least: number, most: number, unit = MIB): number =>
    Math.max(least, Math.min(most, Math.floor(memory / divisor / unit))) * unit;
  return {
    settings: {
      shards: Math.max(1, Math.floor(memory / (256 * MIB))),
      // Acked messages stay in memory until compaction, so a journal can take twice its size.
      journalSize: portion(6, 16, 512),
      mailboxMessages: portion(800, 1, 1_000_000, 1),
      deadLetterSize: portion(32, 16, 64),
      historySize: portion(64, 1, 16),
      retainedSize: portion(32, 1, 48),
      payloadPool: portion(8, 16, 512),
      backlog: portion(512, 256, 4096, KIB),
    },
    agentBacklogs: portion(4, 16, 2048),
    nodeBacklogs: portion(8, 32, 1024),
    segment: portion(8, 1, 1024),
    knownIds: portion(32, 4, 128),
    // Each takes about 1.6 kB, and they must fit into the heap of their shard.
    taskMessages: Math.min(2_000_000, Math.floor(Math.max(memory / 4, memory / 2 - SPARED_BY_TASKS) / 1600)),
    // In a container V8 allows only a part of the limit. It would end a busy shard before the guard acts.
    heap: portion(1, 256, 4096),
    // With 8 MiB, tasks are a fifth faster than with 2. With V8's default of 16, one collection can take 30 ms.
    young: portion(512, 2, 8),
  };
}

/**
 * How many promise values, budgets, schedules, links and state entries a shard may keep, at about 2.5 kB each. A shard gets half of its
 * part of `memory`, and at most a quarter of the whole.
 */
export function keptMessagesFor(memory: number, shards: number): number {
  return Math.min(1_000_000, Math.floor(memory / Math.max(4, 2 * shards) / 2500));
}

/** The default of `journalSize` on a disk of this size. Garbage can double the files, and a new copy can double them again. */
export function journalOnDisk(disk: number): number {
  return Math.min(64 * 1024, Math.floor(disk / 4 / MIB)) * MIB;
}

/** The default `archiveSize` on a disk of this many bytes. */
export function archiveOnDisk(disk: number): number {
  return Math.min(16_384, Math.floor(disk / 4 / 1024 / MIB)) * 1024 * MIB;
}

/** A shard keeps about this much of a journal in memory, if the rest can stay on the disk. */
const UNPAGED = 48 * MIB;

/** An idle process of the node takes about this much, with its rings. */
const PROCESS = 40 * MIB;

/** The bytes that a node takes when all its settings are used up. `processes` includes the primary. For `isPaged` see disk.ts. */
export function memoryNeeded(
  settings: MemorySettings & { readonly history: readonly string[] },
  processes: number,
  isPaged = false,
): number {
  const journal = Math.min(
    settings.journalSize,
    isPaged ? settings.shards * UNPAGED : Number.POSITIVE_INFINITY,
  );
  const { deadLetterSize, historySize, retainedSize, payloadPool, history } = settings;
  const shared = retainedSize + (history.length === 0 ? 0 : historySize);
  return processes * PROCESS + journal + deadLetterSize + payloadPool + shared;
}
