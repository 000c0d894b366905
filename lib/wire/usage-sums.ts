/**
 * The usage of many tasks, summed by tenant, model, target or asker. Each page has the sums of some of the tasks, and
 * the caller adds the pages up. So no broker keeps anything between two pages. Browsers load this file.
 */
import { FlowbusError } from '../errors.js';
import type { Fields, Writable } from './fields.js';
import type { TaskFilter } from './task.js';
import { optional, taskFilterFrom } from './task-parser.js';
import type { ModelUsage } from './usage.js';

export const USAGE_GROUPS = ['tenant', 'model', 'to', 'asker'] as const;
export type UsageGroup = (typeof USAGE_GROUPS)[number];

const FIGURES = ['calls', 'tokens', 'input', 'output', 'cached', 'reasoning', 'estimated', 'ms'] as const;
const DEFAULT_GROUPS: readonly UsageGroup[] = ['tenant', 'model'];
const MAX_ROWS = 100_000;
/** The most bytes of a row as JSON, without the values of its names. */
const ROW_BYTES = 270;
const CURSOR = /^(\d{1,15}\.[\da-f]+)?@./;

/** Of the four names, a row has those that `by` lists. */
export interface UsageNames {
  /** Null for the tasks without a tenant. */
  readonly tenant?: string | null | undefined;
  readonly model?: string | undefined;
  /** The target of the tasks that made the calls, such as `capability:review`. */
  readonly to?: string | undefined;
  /** The asker of the top-level task. */
  readonly asker?: string | undefined;
}

/** `tokens` is input and output together. `ModelUsage` describes the other figures. */
export type UsageRow = UsageNames & { readonly [Figure in (typeof FIGURES)[number]]: number };

export type UsageFilter = Pick<TaskFilter, 'since' | 'until' | 'tenant' | 'to'>;

export interface UsageCall extends UsageFilter {
  readonly call: 'usage';
  readonly by: readonly UsageGroup[];
  /** The tasks of all askers, as far as the caller's admin right goes. Otherwise only its own. */
  readonly all?: boolean | undefined;
  readonly cursor?: string | undefined;
}

interface UsageGap {
  /**
   * Only set if the sums may lack tasks, because the archive has removed some for their age or for room. The sums from
   * this time on (ms since the Unix epoch) are complete.
   */
  readonly completeSince?: number | undefined;
}

export type UsageRows = UsageRow[] & UsageGap;

export interface UsagePage extends UsageGap {
  readonly usage: readonly UsageRow[];
  /** Null on the last page. */
  readonly cursor: string | null;
}

export function usageCallFrom(f: Fields): UsageCall {
  const { since, until, tenant, to } = taskFilterFrom(f);
  const all = f.booleanOrNull('all') ?? undefined;
  const cursor = f.textOrNull('cursor', 1, 1024) ?? undefined;
  if (cursor !== undefined && !CURSOR.test(cursor)) f.refuse('cursor', 'the cursor of the previous page');
  const by = optional(f, 'by', groupsFrom) ?? DEFAULT_GROUPS;
  return { call: 'usage', by, since, until, tenant, to, all, cursor };
}

/** Keeps their order, because the rows are sorted by it. */
function groupsFrom(f: Fields, name: string): UsageGroup[] {
  const groups = f.any(name);
  if (!Array.isArray(groups) || !groups.every((group) => USAGE_GROUPS.includes(group)))
    f.refuse(name, `an array with some of ${USAGE_GROUPS.join(', ')}`);
  return [...new Set<UsageGroup>(groups)];
}

export class UsageSums {
  /** An upper bound for the size of the rows as JSON. */
  bytes = 0;
  gap: UsageGap = {};
  readonly #by: readonly UsageGroup[];
  readonly #rows = new Map<string, Writable<UsageRow>>();

  constructor(by: readonly UsageGroup[]) {
    this.#by = by;
    // The total has its row even if no task has called a model.
    if (by.length === 0) this.#rowOf({});
  }

  add(names: UsageNames, usage: ModelUsage): void {
    const row = this.#rowOf(names);
    for (const figure of FIGURES)
      row[figure] += figure === 'tokens' ? usage.input + usage.output : (usage[figure] ?? 0);
  }

  addPart(rows: readonly UsageRow[], completeSince = 0): void {
    for (const row of rows) this.add(row, row);
    if (completeSince > (this.gap.completeSince ?? 0)) this.gap = { completeSince };
  }

  get rows(): UsageRow[] {
    return [...this.#rows.values()];
  }

  #rowOf(names: UsageNames): Writable<UsageRow> {
    // The key is unambiguous, because names are never empty and have no control characters.
    const key = this.#by.map((group) => names[group]).join('\n');
    const known = this.#rows.get(key);
    if (known !== undefined) return known;
    if (this.#rows.size === MAX_ROWS)
      throw new FlowbusError(
        'PAYLOAD_TOO_LARGE',
        `The usage has more than ${MAX_ROWS} rows. Sum by fewer names, or choose a tenant or a shorter time.`,
      );
    const row = Object.fromEntries([
      ...this.#by.map((group) => [group, names[group] ?? null]),
      ...FIGURES.map((figure) => [figure, 0]),
    ]);
    this.#rows.set(key, row);
    this.bytes += 3 * key.length + ROW_BYTES;
    return row;
  }
}

/** Reads all pages, and sorts their sums by the names in `by`. */
export async function sumOfPages(
  by: readonly UsageGroup[],
  read: (cursor: string | undefined) => Promise<UsagePage>,
): Promise<UsageRows> {
  const sums = new UsageSums(by);
  let cursor: string | undefined;
  do {
    const page = await read(cursor);
    sums.addPart(page.usage, page.completeSince);
    cursor = page.cursor ?? undefined;
  } while (cursor !== undefined);
  return Object.assign(sums.rows, sums.gap).sort((a, b) => {
    const group = by.find((one) => a[one] !== b[one])!;
    return (a[group] ?? '') < (b[group] ?? '') ? -1 : 1;
  });
}
