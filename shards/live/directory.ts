/**
 * The directory maps an agentId to the agent's location, capabilities and state. It is pure data, without
 * timers, clock or network. The caller passes `now`, this machine's milliseconds since the Unix epoch.
 *
 * Records are ordered by agentId (UTF-16 code units). A cursor is the last agentId looked at, so it stays
 * valid on any node and after any change. An agent that exists from the first page to the last appears
 * exactly once.
 */

import { LargeMap } from '../../lib/large-map.js';
import type { Strides } from '../base/queues/chores.js';
import { partition } from '../base/queues/partition.js';

export type AgentState = 'online' | 'suspect' | 'offline';

/** The part of an agent's record that other agents may see, as in the wire protocol. */
export interface PublicAgentRecord {
  readonly agentId: string;
  readonly agentType: string;
  /** At most 64 of at most 64 bytes. */
  readonly capabilities: readonly string[];
  readonly node: string;
  readonly shard: number;
  readonly state: AgentState;
  /** When it entered this state (microseconds since the Unix epoch), by the clock of the node that saw it. */
  readonly since: number;
  /** JSON text, at most 4,096 bytes. */
  readonly metadata: string;
  /** The agent asks that requests by capability go to others. */
  readonly busy?: boolean;
}

/** The directory's own record. Never changed in place: a change makes a new one. */
export interface AgentRecord extends PublicAgentRecord {
  /** The id of its session. Knowing it is enough to resume the session, so it never leaves the bus. */
  readonly session: string;
  /** The session's epoch. A shard picks one above both the agent's known epochs and its own clock. */
  readonly epoch: number;
  /** The sender number on its node. */
  readonly sender: number;
  /** Its `Offers` as JSON text. They may be large, so only a list of agents shows them, and no presence event. */
  readonly offers?: string | undefined;
  /**
   * When the session began, on its node's monotonic clock (ms). Only that node knows it. It is absent if the agent
   * may still answer the requests of an earlier session.
   */
  readonly startedAt?: number;
  /** Recovery routes around the agent, so it counts as busy. Other nodes learn only that it is busy. */
  readonly isAvoided?: true | undefined;
}

/** The fields that an update replaces. */
export type RecordChanges = Partial<
  Pick<AgentRecord, 'capabilities' | 'metadata' | 'busy' | 'offers' | 'isAvoided'>
>;

/** The part of a record that may be shown to agents. */
export function publicRecord(record: AgentRecord): PublicAgentRecord & { readonly busy?: true } {
  const { agentId, agentType, capabilities, node, shard, state, since, metadata } = record;
  const busy = isBusy(record);
  return { agentId, agentType, capabilities, node, shard, state, since, metadata, ...(busy && { busy }) };
}

/** An agent that left while it was busy keeps the flag in its last record. */
export function isBusy({ busy, isAvoided, state }: AgentRecord): boolean {
  return (busy === true || isAvoided === true) && state !== 'offline';
}

/** All conditions must hold. A null or undefined condition matches everything. */
export interface AgentQuery {
  id?: string | null;
  type?: string | null;
  capability?: string | null;
  /** The agent must have all of these too. */
  capabilities?: readonly string[];
  busy?: boolean;
  /** true: state is `online`; false: it is not (`suspect` or `offline`). */
  online?: boolean | null;
}

export interface AgentPage {
  records: AgentRecord[];
  /** The cursor for the next page. Null on the last page. */
  cursor: string | null;
}

export interface DirectoryOptions {
  /** The most records, alive or not; default 250,000. */
  capacity?: number;
  /** The most offline records kept; default 10,000. */
  offlineCapacity?: number;
  /** How long an offline record is kept (milliseconds); default 600,000. */
  offlineAge?: number;
  /**
   * Called when `loser`, a session that is not offline, loses against `winner` of the same agent. The loser's
   * shard then closes it. The directory is already updated. The callback must not throw.
   */
  onLost?: (loser: AgentRecord, winner: AgentRecord) => void;
}

export type PutVerdict = 'added' | 'replaced' | 'stale' | 'full';

/** The most records one page holds. */
export const MAX_PAGE = 1000;
/**
 * One query scans at most this many records, about 1 ms of work. A rare match may thus take several pages.
 */
export const MAX_SCAN = 10_000;

class Entry {
  record: AgentRecord;
  /** The number of the `put` that brought the record. */
  put = 0;
  /** When this directory learned that it is offline (milliseconds); meaningless otherwise. */
  offlineAt = 0;
  /** When this directory learned that the session has replaced another (milliseconds). Null for the first. */
  switchedAt: number | null = null;
  waiting = false;
  older: Entry | null = null;
  newer: Entry | null = null;

  constructor(record: AgentRecord) {
    this.record = record;
  }
}

/** Selects the agents of a node or of one shard that were known after `puts` calls of `put`. */
interface Sweep {
  readonly node: string;
  readonly shard: number | null;
  readonly puts: number;
}

function covers({ node, shard, puts }: Sweep, { record, put }: Entry): boolean {
  return put <= puts && record.node === node && (shard === null || record.shard === shard);
}

/** Runs are split at twice this length, so an insertion moves no more than that. */
const RUN = 256;

/**
 * Entries in the order of their agentIds, in sorted runs: insert, delete and seek without moving the whole.
 */
class AgentList {
  size = 0;
  private readonly runs: Entry[][] = [];

  insert(entry: Entry): void {
    const id = entry.record.agentId;
    const r = this.runFor(id);
    if (r < 0) {
      this.runs.push([entry]);
    } else {
      const run = this.runs[r];
      run.splice(firstAtOrAfter(run, id), 0, entry);
      if (run.length > 2 * RUN) this.runs.splice(r + 1, 0, run.splice(RUN));
    }
    this.size++;
  }

  delete(entry: Entry): void {
    const id = entry.record.agentId;
    const r = this.runFor(id);
    const run = this.runs[r];
    const i = firstAtOrAfter(run, id);
    if (run[i] !== entry) return;
    run.splice(i, 1);
    if (run.length === 0) this.runs.splice(r, 1);
    this.size--;
  }

  /** The entries after `cursor`, or all for null. The list must not change meanwhile. */
  *after(cursor: string | null): Generator<Entry> {
    let r = cursor === null ? 0 : Math.max(0, this.runFor(cursor));
    for (; r < this.runs.length; r++) {
      const run = this.runs[r];
      let i = cursor === null ? 0 : firstAtOrAfter(run, cursor);
      if (i < run.length && run[i].record.agentId === cursor) i++;
      for (; i < run.length; i++) yield run[i];
    }
  }

  /** The last run that begins at or before `id`, else the first; -1 when there is none. */
  private runFor(id: string): number {
    const { runs } = this;
    const behind = partition(runs.length, (r) => runs[r][0].record.agentId <= id);
    return runs.length === 0 ? -1 : Math.max(0, behind - 1);
  }
}

function firstAtOrAfter(run: Entry[], id: string): number {
  return partition(run.length, (i) => run[i].record.agentId < id);
}

/**
 * Holds at most `capacity` records. To make room for a new agent, it forgets the one that has been offline
 * longest. If none is offline, it refuses new agents (`full`) but still updates known ones.
 */
export class Directory {
  readonly capacity: number;
  private readonly offlineCapacity: number;
  private readonly offlineAge: number;
  private readonly onLost: ((loser: AgentRecord, winner: AgentRecord) => void) | null;
  private readonly agents = new LargeMap<string, Entry>();
  private readonly all = new AgentList();
  private readonly byType = new Map<string, AgentList>();
  private readonly byCapability = new Map<string, AgentList>();
  private readonly byNode = new Map<string, AgentList>();
  // Offline entries in the order in which they went offline.
  private oldest: Entry | null = null;
  private newest: Entry | null = null;
  private offlineCount = 0;
  #puts = 0;
  /** Lost shards and nodes whose agents are not all marked yet. */
  private readonly losses = new Set<Sweep>();

  /**
   * Throws a RangeError when `capacity` or `offlineCapacity` is not an integer ≥ 1, or `offlineAge` is
   * negative.
   */
  constructor(options: DirectoryOptions = {}) {
    this.capacity = options.capacity ?? 250_000;
    this.offlineCapacity = options.offlineCapacity ?? 10_000;
    this.offlineAge = options.offlineAge ?? 600_000;
    this.onLost = options.onLost ?? null;
    for (const bound of [this.capacity, this.offlineCapacity]) {
      if (!Number.isInteger(bound) || bound < 1)
        throw new RangeError(`a capacity must be 1 or more: ${bound}`);
    }
    if (!(this.offlineAge >= 0)) throw new RangeError(`offlineAge must not be negative: ${this.offlineAge}`);
  }

  /** Records, offline ones included. */
  get size(): number {
    return this.agents.size;
  }

  /** Changes whenever a record is stored. It stays a small integer, so reading it allocates nothing. */
  get revision(): number {
    return this.#puts & 0x3fff_ffff;
  }

  /** Offline records. */
  get offline(): number {
    return this.offlineCount;
  }

  get(agentId: string): AgentRecord | null {
    return this.agents.get(agentId)?.record ?? null;
  }

  /** When an online agent's session took the place of another here. Earlier messages went to that other one. */
  switchedAt(agentId: string): number | null {
    const entry = this.agents.get(agentId);
    return entry?.record.state === 'online' ? entry.switchedAt : null;
  }

  /**
   * Stores a node's record of an agent. The record is not copied, and must not change afterwards. Of two
   * records the higher (epoch, node, shard) wins, and of equals the later call.
   *
   * Returns `added` for a new agent, and `replaced` when the record replaced one of any session. Returns
   * `stale` when the known record outranks it. For `full` see the class.
   *
   * An ended session outranks only sessions of its own node, whose records may arrive late. An earlier
   * session on another node may still be alive after a network partition.
   */
  put(record: AgentRecord, now: number): PutVerdict {
    const entry = this.agents.get(record.agentId);
    if (entry === undefined) {
      if (this.agents.size >= this.capacity) {
        if (this.oldest === null) return 'full';
        this.forget(this.oldest);
      }
      const added = new Entry(record);
      added.put = ++this.#puts;
      this.agents.set(record.agentId, added);
      this.all.insert(added);
      this.index(added);
      if (record.state === 'offline') this.wait(added, now);
      return 'added';
    }
    const known = entry.record;
    const rival = known.session !== record.session;
    const revives = record.state !== 'offline' && known.node !== record.node && this.isGone(entry);
    if (compareRank(record, known) < 0 && !revives) {
      if (rival && record.state !== 'offline') this.onLost?.(record, known);
      return 'stale';
    }
    this.unindex(entry);
    entry.record = record;
    if (rival) entry.switchedAt = now;
    entry.put = ++this.#puts;
    this.index(entry);
    if (rival || record.state !== 'offline') this.unwait(entry);
    if (record.state === 'offline') this.wait(entry, now);
    if (rival && known.state !== 'offline') this.onLost?.(known, record);
    return 'replaced';
  }

  /**
   * A page of matching agents, ordered by agentId. `cursor` is null for the first page, then the cursor of
   * the previous page. Any text is safe. `limit` is clamped to between 1 and `MAX_PAGE`.
   *
   * A query scans at most `MAX_SCAN` records, so even an empty page may have a cursor. Continue until it is
   * null. Types and capabilities have indexes, and the query walks the shortest list.
   */
  query(query: AgentQuery, cursor: string | null, limit: number): AgentPage {
    const records: AgentRecord[] = [];
    if (query.id != null) {
      const record = this.get(query.id);
      if (record !== null && cursor === null && meets(record, query)) records.push(record);
      return { records, cursor: null };
    }
    const list = this.shortestList(query);
    if (list === undefined) return { records, cursor: null };
    const most = Math.max(1, Math.min(MAX_PAGE, Math.floor(limit) || 1));
    let seen = 0;
    let last = cursor;
    for (const { record } of list.after(cursor)) {
      if (records.length === most || seen === MAX_SCAN) return { records, cursor: last };
      seen++;
      last = record.agentId;
      if (meets(record, query)) records.push(record);
    }
    return { records, cursor: null };
  }

  /**
   * A shard, or with null a whole node, is gone: marks its agents offline, and gives each new record to
   * `onGone`. Records that are put after the first stride stay as they are.
   */
  *removeNodeShard(
    node: string,
    shard: number | null,
    now: number,
    onGone: (record: AgentRecord) => void,
  ): Strides {
    const loss: Sweep = { node, shard, puts: this.#puts };
    this.losses.add(loss);
    yield* this.sweep(loss, (entry) => {
      this.change(entry, 'offline', now);
      onGone(entry.record);
    });
    this.losses.delete(loss);
  }

  /**
   * Marks the agents of a silent node as suspect, unless they are offline. Later records stay as they are.
   */
  suspect(node: string, now: number): Strides {
    return this.sweep({ node, shard: null, puts: this.#puts }, (entry) => this.change(entry, 'suspect', now));
  }

  /** Forgets up to `most` records that have been offline for `offlineAge`; returns how many. */
  expire(now: number, most = Number.POSITIVE_INFINITY): number {
    let forgotten = 0;
    while (forgotten < most && this.oldest !== null && now - this.oldest.offlineAt >= this.offlineAge) {
      this.forget(this.oldest);
      forgotten++;
    }
    return forgotten;
  }

  private isGone(entry: Entry): boolean {
    return entry.record.state === 'offline' || [...this.losses].some((loss) => covers(loss, entry));
  }

  /** Each stride seeks its position again, because the list may have changed. */
  private *sweep(sweep: Sweep, visit: (entry: Entry) => void): Strides {
    for (let cursor: string | null = null; ;) {
      const entry: Entry | undefined = this.byNode.get(sweep.node)?.after(cursor).next().value;
      if (entry === undefined) return;
      cursor = entry.record.agentId;
      if (entry.record.state !== 'offline' && covers(sweep, entry)) visit(entry);
      yield;
    }
  }

  private change(entry: Entry, state: AgentState, now: number): void {
    if (entry.record.state === state) return;
    entry.record = { ...entry.record, state, since: Math.round(now * 1000) };
    if (state === 'offline') this.wait(entry, now);
    else this.unwait(entry);
  }

  private forget(entry: Entry): void {
    this.unwait(entry);
    this.unindex(entry);
    this.all.delete(entry);
    this.agents.delete(entry.record.agentId);
  }

  private shortestList(query: AgentQuery): AgentList | undefined {
    let shortest = query.type != null ? this.byType.get(query.type) : this.all;
    for (const capability of [query.capability, ...(query.capabilities ?? [])]) {
      const able = capability != null ? this.byCapability.get(capability) : this.all;
      if (shortest === undefined || able === undefined) return undefined;
      if (able.size <= shortest.size) shortest = able;
    }
    return shortest;
  }

  private index(entry: Entry): void {
    const { agentType, capabilities, node } = entry.record;
    insertInto(this.byType, agentType, entry);
    for (const capability of new Set(capabilities)) insertInto(this.byCapability, capability, entry);
    insertInto(this.byNode, node, entry);
  }

  private unindex(entry: Entry): void {
    const { agentType, capabilities, node } = entry.record;
    deleteFrom(this.byType, agentType, entry);
    for (const capability of new Set(capabilities)) deleteFrom(this.byCapability, capability, entry);
    deleteFrom(this.byNode, node, entry);
  }

  /**
   * Queues an offline entry for expiry. A queued entry keeps its time, so repeated records do not extend it.
   */
  private wait(entry: Entry, now: number): void {
    if (entry.waiting) return;
    entry.waiting = true;
    entry.offlineAt = now;
    entry.older = this.newest;
    if (this.newest === null) this.oldest = entry;
    else this.newest.newer = entry;
    this.newest = entry;
    this.offlineCount++;
    if (this.offlineCount > this.offlineCapacity && this.oldest !== null) this.forget(this.oldest);
  }

  private unwait(entry: Entry): void {
    if (!entry.waiting) return;
    entry.waiting = false;
    const { older, newer } = entry;
    if (older === null) this.oldest = newer;
    else older.newer = newer;
    if (newer === null) this.newest = older;
    else newer.older = older;
    entry.older = null;
    entry.newer = null;
    this.offlineCount--;
  }
}

function insertInto(lists: Map<string, AgentList>, key: string, entry: Entry): void {
  let list = lists.get(key);
  if (list === undefined) {
    list = new AgentList();
    lists.set(key, list);
  }
  list.insert(entry);
}

function deleteFrom(lists: Map<string, AgentList>, key: string, entry: Entry): void {
  const list = lists.get(key);
  if (list === undefined) return;
  list.delete(entry);
  if (list.size === 0) lists.delete(key);
}

function meets(record: AgentRecord, query: AgentQuery): boolean {
  return (
    (query.type == null || record.agentType === query.type) &&
    (query.capability == null || record.capabilities.includes(query.capability)) &&
    (query.capabilities?.every((one) => record.capabilities.includes(one)) ?? true) &&
    (query.busy === undefined || query.busy === isBusy(record)) &&
    (query.online == null || (record.state === 'online') === query.online)
  );
}

/**
 * Positive when `a` outranks `b`: every node comes to the same answer, whatever order the news arrived in.
 */
function compareRank(a: AgentRecord, b: AgentRecord): number {
  if (a.epoch !== b.epoch) return a.epoch - b.epoch;
  if (a.node !== b.node) return a.node < b.node ? -1 : 1;
  return a.shard - b.shard;
}
