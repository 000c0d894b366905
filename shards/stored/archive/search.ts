/** Finds a page of archived tasks, and counts all that match. tasks/reading/lists.ts applies the same filters in memory. */
import { LIKE } from '../../../lib/wire/error-pattern.js';
import {
  hasEnded,
  TASK_STATES,
  type TaskFilter,
  type TaskRecord,
  type TaskState,
} from '../../../lib/wire/task.js';
import { ANY_WORTH, type Database, PERIOD, type Text, type Value } from './database.js';
import { mailboxNamed, newestAt, RECORD, recordIn, rowOf } from './lookups.js';
import { ERROR_TAG, keyOf, parentTagOf, tagsOf, type Version } from './rows.js';

export type Place = Pick<TaskRecord, 'createdAt' | 'address'>;

export interface SearchedMailbox {
  readonly name: string;
  /** Set if only these addresses can match. */
  readonly addresses: readonly string[] | undefined;
  /** Set if the searcher may read only the errors of the tasks that it has submitted or worked on. */
  readonly involved: string | undefined;
  /** These tasks are listed from memory. */
  readonly inMemory: readonly Version[];
}

export interface Search {
  readonly mailboxes: readonly SearchedMailbox[];
  readonly filter: TaskFilter;
  /** Null for an admin. */
  readonly owners: readonly string[] | null;
  /** Set if only those of their tasks match that this agent has submitted. */
  readonly asker?: string | undefined;
  readonly endedAfter: number;
  /** The end of the previous page. */
  readonly last: Place | null;
  /** The page has no task that was created earlier. */
  readonly floor: number;
  readonly limit: number;
  readonly isCounted: boolean;
}

export interface Matches {
  readonly records: TaskRecord[];
  readonly counts: Partial<Record<TaskState, number>>;
}

/** A piece of SQL with its parameters. */
type Clause = readonly [sql: string, ...values: Value[]];

const ENDED = TASK_STATES.filter(hasEnded);
const COUNTS = ENDED.map((state) => `total(state = '${state}')`).join();
const IN_LIST = 'IN (SELECT value FROM json_each(?))';
/** Tags with this many rows count as equally frequent. */
const COUNTED_PER_TAG = 1024;

/** The order of lists: newest first. */
export function compare(a: Place, b: Place): number {
  return b.createdAt - a.createdAt || (a.address < b.address ? -1 : Number(a.address > b.address));
}

export function wordsOf({ error }: TaskFilter): string[] {
  return error === undefined || error.startsWith(LIKE) ? [] : error.toLowerCase().trim().split(/\s+/);
}

export function search(db: Database, wanted: Search): Matches {
  const matches: Matches = { records: [], counts: {} };
  for (const mailbox of wanted.mailboxes) addMatches(db, wanted, mailbox, matches);
  const marked = (record: TaskRecord): TaskRecord =>
    newestAt(db, record.to, record.address)?.createdAt === record.createdAt
      ? record
      : { ...record, superseded: true };
  return { ...matches, records: matches.records.map(marked) };
}

/** The patterns of the most frequent errors. This reads only the indexes, and only those of failed tasks. */
export function frequentErrors(
  db: Database,
  wanted: Search,
  mailbox: SearchedMailbox,
  most: number,
): string[] {
  const { id, removedAt } = mailboxNamed(db, mailbox.name)!;
  const endedAfter = Math.max(wanted.endedAfter, removedAt);
  const rows = db.all<[Text]>(
    `SELECT tag FROM tags g CROSS JOIN tasks t INDEXED BY not_done
         ON t.mailbox = g.mailbox AND t.created = +g.created AND t.seq = g.seq
      WHERE g.mailbox = ? AND tag >= ? AND tag < ? || x'ff' AND state != 'done' AND ended > ?
        AND g.created >= (SELECT min(first) FROM tallies WHERE mailbox = ? AND period >= ? AND state = 'failed')
      GROUP BY tag ORDER BY count(*) DESC LIMIT ?`,
    [id, ERROR_TAG, ERROR_TAG, endedAfter, id, Math.floor(endedAfter / PERIOD), most],
  );
  return rows.map(([tag]) => tag.toString().slice(ERROR_TAG.length));
}

function addMatches(
  db: Database,
  wanted: Search,
  mailbox: SearchedMailbox,
  { records, counts }: Matches,
): void {
  const { filter, last, floor, limit } = wanted;
  const { id, removedAt = 0 } = mailboxNamed(db, mailbox.name) ?? {};
  if (id === undefined) return;
  const endedAfter = Math.max(wanted.endedAfter, removedAt);
  const selection = new Selection(db, id, { ...wanted, endedAfter }, mailbox);
  let states = ENDED.filter((state) => filter.states?.includes(state) ?? true);
  let most = limit;
  if (wanted.isCounted) {
    const found = selection.count();
    for (const state of ENDED) counts[state] = (counts[state] ?? 0) + found.get(state)!;
    states = states.filter((state) => found.get(state)! > 0);
    most = Math.min(
      limit,
      states.reduce((sum, state) => sum + found.get(state)!, 0),
    );
  }
  if (states.length === 0) return;
  records.push(...selection.page(states, last, records[limit - 1]?.createdAt ?? floor, most));
  records.sort(compare).splice(limit);
}

/** The tasks of one mailbox that match a filter, in any state. */
class Selection {
  readonly #db: Database;
  readonly #endedAfter: number;
  /** The clauses that `tallies` can answer, and those that need a look at each task. */
  readonly #tallied: Clause[];
  readonly #searched: Clause[];
  readonly #isSearch: boolean;
  readonly #hasTag: boolean;
  #index: 'by_key' | 'by_creation' | 'not_done';
  readonly #inMemory: string;
  /** All matches were created within these times. */
  #earliest: number;
  #latest: number;

  constructor(
    db: Database,
    id: number,
    { filter, owners, asker, endedAfter }: Search,
    mailbox: SearchedMailbox,
  ) {
    const { name, addresses, inMemory } = mailbox;
    const tags = rarestFirst(db, id, tagsOf(filter));
    const parentTags = filter.parents?.map(parentTagOf);
    this.#db = db;
    this.#endedAfter = endedAfter;
    this.#inMemory = JSON.stringify(inMemory.flatMap((task) => rowOf(db, name, task)?.seq ?? []));
    this.#tallied = [['t.mailbox = ?', id]];
    if (owners !== null) this.#tallied.push(among('owner', owners));
    else if (filter.subtasks === false) this.#tallied.push(["owner != ''"]);
    this.#searched = clausesOf(filter, mailbox);
    if (asker !== undefined) this.#searched.push(['asker = ?', asker]);
    this.#earliest = filter.since ?? 0;
    this.#latest = (filter.until ?? Number.MAX_SAFE_INTEGER) - 1;
    this.#index = addresses === undefined ? 'by_creation' : 'by_key';
    this.#hasTag = addresses === undefined && (tags.length > 0 || parentTags !== undefined);
    if (filter.error !== undefined) this.#leaveOutDone();
    if (parentTags !== undefined)
      this.#searched.push([`g.mailbox = ? AND g.tag ${IN_LIST}`, id, JSON.stringify(parentTags)]);
    else if (this.#hasTag) this.#searched.push(['g.mailbox = ? AND g.tag = ?', id, tags.shift()!]);
    for (const tag of tags)
      this.#searched.push([
        'EXISTS (SELECT 1 FROM tags WHERE (mailbox, tag, created, seq) = (t.mailbox, ?, t.created, t.seq))',
        tag,
      ]);
    this.#isSearch = this.#searched.length > 0 || (filter.since ?? filter.until) !== undefined;
    // A list of today's tasks must not scan the whole month.
    if (addresses === undefined && endedAfter > 0)
      this.#earliest = Math.max(this.#earliest, this.#tallies('min(first)')[0] ?? Number.MAX_SAFE_INTEGER);
  }

  get #from(): string {
    const tasks = `tasks t INDEXED BY ${this.#index}`;
    // The plus keeps SQLite from scanning the range of times for each tag.
    return this.#hasTag ? `tags g CROSS JOIN ${tasks} ON t.created = +g.created AND t.seq = g.seq` : tasks;
  }

  /** The column whose index gives the order. */
  get #created(): string {
    return this.#hasTag ? 'g.created' : 't.created';
  }

  /** Few tasks are not done, and they have an index of their own. */
  #leaveOutDone(): void {
    if (this.#index !== 'by_creation') return;
    this.#index = 'not_done';
    this.#searched.push(["state != 'done'"]);
  }

  count(): Map<TaskState, number> {
    const counts = this.#isSearch ? this.#countMatches() : this.#countTallies();
    return new Map(ENDED.map((state, i) => [state, counts[i]]));
  }

  /** Also narrows the times, so that the page of a rare match needs no second scan. */
  #countMatches(): number[] {
    const [earliest, latest, ...counts] = this.#numbers(
      `min(t.created), max(t.created), ${COUNTS}`,
      this.#from,
      this.#where(),
    );
    this.#earliest = earliest;
    this.#latest = latest;
    return counts;
  }

  #countTallies(): number[] {
    const after = this.#endedAfter;
    const tooOld = this.#numbers(COUNTS, 'tasks t INDEXED BY by_end', [
      ...this.#tallied,
      [`${ANY_WORTH} AND ended BETWEEN ? AND ?`, after - (after % PERIOD), after],
    ]);
    const inMemory = this.#numbers(COUNTS, 'tasks t NOT INDEXED', [
      ...this.#tallied,
      [`seq ${IN_LIST} AND ended > ?`, this.#inMemory, after],
    ]);
    const all = this.#tallies(ENDED.map((state) => `total(tasks * (state = '${state}'))`).join());
    return all.map((count, i) => count - tooOld[i] - inMemory[i]);
  }

  page(states: readonly TaskState[], last: Place | null, earliest: number, limit: number): TaskRecord[] {
    if (!states.includes('done')) this.#leaveOutDone();
    const where: Clause[] = [
      ...this.#where(earliest, last?.createdAt),
      [`state IN (${states.map(() => '?')})`, ...states],
    ];
    if (last !== null) where.push(['(t.created < ? OR address > ?)', last.createdAt, last.address]);
    const [sql, ...values] = select(RECORD, this.#from, where);
    // A page that is short because of damaged records would seem to be the last.
    for (let most = limit; ; most *= 2) {
      const rows = this.#db.all<[Uint8Array, number]>(
        `${sql} ORDER BY ${this.#created} DESC, address LIMIT ?`,
        [...values, most],
      );
      const records = rows.flatMap((row) => recordIn(...row) ?? []);
      if (records.length >= limit || rows.length < most) return records;
    }
  }

  #where(earliest = 0, latest = this.#latest): Clause[] {
    return [
      ...this.#tallied,
      ...this.#searched,
      [
        `${this.#created} BETWEEN ? AND ?`,
        Math.max(earliest, this.#earliest),
        Math.min(latest, this.#latest),
      ],
      [`ended > ? AND t.seq NOT ${IN_LIST}`, this.#endedAfter, this.#inMemory],
    ];
  }

  #tallies(columns: string): number[] {
    return this.#numbers(columns, 'tallies t', [
      ...this.#tallied,
      ['period >= ?', Math.floor(this.#endedAfter / PERIOD)],
    ]);
  }

  #numbers(columns: string, from: string, where: readonly Clause[]): number[] {
    const [sql, ...values] = select(columns, from, where);
    return this.#db.get<number[]>(sql, values)!;
  }
}

/** A search reads all rows of its first tag. A tenant may have many conversations, and many tenants one name for theirs. */
function rarestFirst(db: Database, mailbox: number, tags: string[]): string[] {
  if (tags.length < 2) return tags;
  const sql = `SELECT count(*) FROM (SELECT 1 FROM tags WHERE mailbox = ? AND tag = ? LIMIT ${COUNTED_PER_TAG})`;
  const counts = new Map(tags.map((tag) => [tag, db.number(sql, [mailbox, tag])]));
  return tags.toSorted((a, b) => counts.get(a)! - counts.get(b)!);
}

function clausesOf(filter: TaskFilter, { addresses, involved }: SearchedMailbox): Clause[] {
  const clauses: Clause[] = wordsOf(filter).map((word) => ['instr(error, ?)', word]);
  for (const column of ['id', 'worker'] as const)
    if (filter[column] !== undefined) clauses.push([`${column} = ?`, filter[column]]);
  if (filter.asker !== undefined) clauses.push(['? IN (asker, owner)', filter.asker]);
  // No text in UTF-8 has the byte FF.
  if (filter.idPrefix !== undefined)
    clauses.push(["id >= ? AND id < ? || x'ff'", filter.idPrefix, filter.idPrefix]);
  if (addresses !== undefined) clauses.push(among('key', addresses.map(keyOf)));
  if (involved !== undefined) clauses.push(['? IN (owner, worker)', involved]);
  return clauses;
}

function among(column: string, values: readonly Value[]): Clause {
  return [`${column} IN (${values.map(() => '?')})`, ...values];
}

function select(columns: string, from: string, where: readonly Clause[]): Clause {
  const sql = `SELECT ${columns} FROM ${from} WHERE ${where.map(([text]) => text).join(' AND ')}`;
  return [sql, ...where.flatMap(([, ...values]) => values)];
}
