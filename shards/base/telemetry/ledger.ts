/**
 * The drop ledger counts every live message that the bus decided not to deliver, by reason and by topic root.
 * The root is the first level of the topic. The ledger is a fixed table in the telemetry block:
 *
 *   rows in use   8 bytes    32-bit count, then 4 unused
 *   roots         256 × 32   UTF-8, zero-padded; row 0 is "(other)"
 *   counts        256 × 16 × 8   one double for each row and reason
 *
 * Rows are never freed: a root keeps its row until the node stops, so its count never runs backwards. Roots come
 * from clients, so the 256th and later ones are counted under "(other)".
 */
export const MAX_ROOTS = 256;
export const MAX_ROOT_BYTES = 32;
/** If a real topic has this root, its drops share the row. */
export const OTHER_ROOT = '(other)';
const OTHER_ROW = 0;
const REASON_CELLS = 16;

/** Why a message was dropped. The number is the column in the ledger. */
export const Reason = {
  /** A slow connection shed its lowest lanes. */
  shed: 0,
  /** The message's time to live ran out. */
  expired: 1,
  /** The link to another engine stayed full. */
  linkFull: 2,
  /** The destination shard is down. */
  shardDown: 3,
  /** The message was addressed to an agent that is not online. */
  noAgent: 4,
  /** The message waited for a session that was not resumed in time. */
  notResumed: 5,
  /** The sender may not publish there. */
  forbidden: 6,
  /** The frame was malformed, or its checksum wrong. */
  invalid: 7,
  /** The backlogs together reached their limit. */
  backlogGlobal: 8,
  /** The message is too large for its destination. */
  tooLarge: 9,
  /** The destination node cannot be reached. */
  nodeDown: 10,
  /** The broker was shutting down. */
  shutdown: 11,
  /** Two readers of a link died while handling the message. */
  poison: 12,
  /** The node was in emergency mode, and did not keep the message's priority. */
  emergency: 13,
} as const;
export type Reason = (typeof Reason)[keyof typeof Reason];

/** The reasons as metric labels, in the order of their columns. */
export const REASON_NAMES = [
  'shed',
  'expired',
  'link-full',
  'shard-down',
  'no-agent',
  'not-resumed',
  'forbidden',
  'invalid',
  'backlog-global',
  'too-large',
  'node-down',
  'shutdown',
  'poison',
  'emergency',
] as const;
export type ReasonName = (typeof REASON_NAMES)[number];

const ROOTS_OFFSET = 8;
const COUNTS_OFFSET = ROOTS_OFFSET + MAX_ROOTS * MAX_ROOT_BYTES;
/** Bytes of one ledger. */
export const LEDGER_BYTES = COUNTS_OFFSET + MAX_ROOTS * REASON_CELLS * 8;

/** Encodes `root` for one row: cut at a character boundary, and padded with zeros. */
function rootBytes(root: string): Buffer {
  const bytes = Buffer.alloc(MAX_ROOT_BYTES);
  bytes.write(root);
  return bytes;
}

function rootText(roots: Buffer, row: number): string {
  const start = row * MAX_ROOT_BYTES;
  const limit = start + MAX_ROOT_BYTES;
  let end = start;
  while (end < limit && roots[end] !== 0) end++;
  return roots.toString('utf8', start, end);
}

function readRoots(rows: Int32Array, roots: Buffer): string[] {
  const names: string[] = [];
  // The writer stores the count atomically after the name, so every counted row has its name.
  const used = Math.min(MAX_ROOTS, Math.max(0, Atomics.load(rows, 0)));
  for (let row = 0; row < used; row++) names.push(rootText(roots, row));
  return names;
}

/** The ledger of one engine. Only the process that called `open()` may count in it. */
export class Ledger {
  private readonly rows: Int32Array;
  private readonly roots: Buffer;
  private readonly counts: Float64Array;
  /** Has at most MAX_ROOTS entries. */
  private readonly rowByRoot = new Map<string, number>();

  /** @param offset start of LEDGER_BYTES bytes in `buffer`, a multiple of 8. Existing counts are kept. */
  constructor(buffer: ArrayBufferLike, offset: number) {
    this.rows = new Int32Array(buffer, offset, 1);
    this.roots = Buffer.from(buffer, offset + ROOTS_OFFSET, MAX_ROOTS * MAX_ROOT_BYTES);
    this.counts = new Float64Array(buffer, offset + COUNTS_OFFSET, MAX_ROOTS * REASON_CELLS);
  }

  /** Takes over the table for writing, and keeps its existing rows. */
  open(): void {
    if (Atomics.load(this.rows, 0) === 0) this.append(OTHER_ROOT);
    const names = readRoots(this.rows, this.roots);
    for (let row = 0; row < names.length; row++) this.rowByRoot.set(names[row], row);
  }

  /**
   * Returns the row of a topic root, and allocates one if needed. Rows never move, so a frequent caller
   * should cache the result. Roots that share their first 32 bytes share a row. The empty root means an
   * unknown topic, and maps to "(other)".
   */
  row(root: string): number {
    if (root === '') return OTHER_ROW;
    const known = this.rowByRoot.get(root);
    if (known !== undefined) return known;
    const name = rootText(rootBytes(root), 0);
    const row = this.rowByRoot.get(name);
    if (row !== undefined) return row;
    return Atomics.load(this.rows, 0) < MAX_ROOTS ? this.append(name) : OTHER_ROW;
  }

  /** Counts `n` messages that were dropped, in a row from `row()`. */
  add(row: number, reason: Reason, n: number): void {
    this.counts[row * REASON_CELLS + reason] += n;
  }

  /** Counts `n` messages that were dropped. */
  count(root: string, reason: Reason, n: number): void {
    this.add(this.row(root), reason, n);
  }

  /** The dropped messages of all roots and reasons. */
  get total(): number {
    const cells = Math.min(MAX_ROOTS, Atomics.load(this.rows, 0)) * REASON_CELLS;
    let total = 0;
    for (let cell = 0; cell < cells; cell++) total += this.counts[cell];
    return total;
  }

  /** Returns the rows in order of allocation, each with its counts by reason. */
  read(): LedgerRow[] {
    return readRoots(this.rows, this.roots).map((root, row) => ({
      root,
      counts: Array.from(this.counts.subarray(row * REASON_CELLS, row * REASON_CELLS + REASON_NAMES.length)),
    }));
  }

  private append(root: string): number {
    const row = Atomics.load(this.rows, 0);
    // Overwrite the whole row. The previous process may have died after writing a longer name into it.
    this.roots.set(rootBytes(root), row * MAX_ROOT_BYTES);
    this.rowByRoot.set(root, row);
    Atomics.store(this.rows, 0, row + 1);
    return row;
  }
}

export interface LedgerRow {
  readonly root: string;
  /** Indexed like REASON_NAMES. */
  readonly counts: readonly number[];
}

/**
 * Merges the ledgers of all engines into at most MAX_ROOTS rows, with "(other)" first. If there are more
 * roots, the oldest keep their rows and the rest count as "(other)". That keeps the selection stable.
 */
export function mergeLedgers(tables: readonly (readonly LedgerRow[])[]): LedgerRow[] {
  const other = { root: OTHER_ROOT, counts: REASON_NAMES.map(() => 0) };
  const merged = new Map([[OTHER_ROOT, other]]);
  for (let row = 0; row < MAX_ROOTS; row++) {
    for (const table of tables) {
      if (row >= table.length) continue;
      const { root, counts } = table[row];
      let sum = merged.get(root);
      if (sum === undefined) {
        sum = merged.size < MAX_ROOTS ? { root, counts: REASON_NAMES.map(() => 0) } : other;
        merged.set(sum.root, sum);
      }
      for (let reason = 0; reason < counts.length; reason++) sum.counts[reason] += counts[reason];
    }
  }
  return [...merged.values()];
}
