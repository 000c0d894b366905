/**
 * The links between the engines of one node. They are one-way, ordered and bounded. ring-links.ts builds them
 * in shared memory.
 *
 * A link has two paths, urgent and bulk. The records of one path arrive whole and in order, or not at all if
 * a process dies. There is no order between the two paths.
 */

/**
 * A record holds frames back to back, one control message (see shards/live/control/messages.ts), or traffic of
 * mailboxes (see shards/stored/mailboxes/mailbox-records.ts).
 */
export const RecordKind = {
  frames: 0,
  control: 1,
  reset: 2,
  assured: 3,
  stored: 4,
  deliver: 5,
  acks: 6,
  nack: 7,
  giveBack: 8,
  /** The history offset of the next frames on the path (f64). */
  offset: 9,
  /** The origin and the weight of the next frames on the path (two f64), see shards/live/routing/timing.ts. */
  timing: 10,
  /** A call about a task, or a reply to one. See shards/live/control/task-messages.ts. */
  task: 11,
  /** A cluster query or its answer, between nodes only. See shards/serving/cluster/query-relay.ts. */
  query: 12,
} as const;
export type RecordKind = (typeof RecordKind)[keyof typeof RecordKind];

/** The largest payload of a record (bytes). It has room for a whole batch plus headers. */
export const MAX_RECORD = 128 * 1024;

export interface LinkOut {
  /**
   * Copies `src[start, end)` into the path as one record. `stamp` is when its oldest frame reached this node
   * (monotonic ms, low 32 bits). The peer sees the record after `flush()`, or earlier.
   *
   * Returns false, and writes nothing, if the path is full. When the peer has made room, this engine's
   * `onBatchEnd()` is called even if nothing came in. Throws RangeError for more than MAX_RECORD bytes.
   */
  write(
    urgent: boolean,
    kind: RecordKind,
    stamp: number,
    src: Uint8Array,
    start: number,
    end: number,
  ): boolean;
  /**
   * Publishes the written records, and wakes the peer if it sleeps. Once per cycle of the event loop is
   * enough.
   */
  flush(): void;
}

export interface LinkReader {
  /**
   * Handles one record, and must not throw. `src` is only valid during the call. Returns false if the record is
   * a last value that must wait for older ones. The link then offers it again. Each offer reads more of them.
   */
  onRecord(
    from: number,
    urgent: boolean,
    kind: RecordKind,
    stamp: number,
    src: Uint8Array,
    start: number,
    end: number,
  ): boolean;
  /** Asked after each record. True if the records were costly, so that the caller should check its time. */
  isClockDue?(): boolean;
  /**
   * Called in the same cycle after each bounded batch of records, so the reader can flush their effects. It is
   * also called when a full path has room again, and sometimes for no reason.
   */
  onBatchEnd(): void;
}

/** How far earlier readers got with a record before they crashed. The next one starts there. 0 at first. */
export interface CrashCount {
  step: number;
}

/**
 * Gets a poison record in place of `onRecord`, so that an engine does not crash in a loop. A record is poison
 * if the last two readers died while handling it. For a record of assured messages, one is enough. The rules
 * of `onRecord` apply.
 */
export type OnPoison = (
  from: number,
  urgent: boolean,
  kind: RecordKind,
  stamp: number,
  src: Uint8Array,
  start: number,
  end: number,
  crashCount: CrashCount,
) => void;

/** All links of one engine. */
export interface Links {
  /**
   * The link to engine `slot`. It stays the same object when that peer restarts. Records wait in it until the
   * peer begins to read. Throws RangeError for this engine's own slot.
   */
  to(slot: number): LinkOut;
  /** Reads until `close()`. An idle engine never polls: a peer rings its doorbell. */
  start(reader: LinkReader): Promise<void>;
  /**
   * Reads the records that engine `slot` left behind when its process ended. They come before those of its
   * successor. `onDrained` is called after them, perhaps in a later cycle. Do not call this from `onRecord`.
   */
  drain(slot: number, onDrained: () => void): void;
  /**
   * Offers the next record of one path from engine `slot` to the reader. It may be called from `onRecord`.
   * Returns false if the path is empty, or if its record is being handled.
   */
  readAhead(slot: number, urgent: boolean): boolean;
  /** Flushes, and stops reading. */
  close(): Promise<void>;
}
