/**
 * The record of recovery. It is also the state of recovery: the orders follow from its open entries. Each node keeps
 * the entries of the whole cluster, so any of them can take over as the acting node.
 */
import { randomBytes } from 'node:crypto';
import {
  type ConditionKind,
  type EntryKind,
  type Finding,
  isOpen,
  isSameSubject,
  type RecoveryEvent,
} from '../../../lib/telemetry/recovery.js';
import type { Changes, KeptEntry } from '../../live/control/queries/recovery.js';
import { PageWriter } from '../../serving/admin/page-writer.js';
import { type Change, ended } from './progress.js';

export const MAX_ENTRIES = 1000;
/** One node reports at most this many conditions of a kind. */
const MAX_CONDITIONS = 20;
/** Longer sentences are cut. Other nodes accept 1,024 characters. */
const MAX_TEXT = 600;
/** An event that comes again within this time (ms) is counted in its earlier entry. */
const IN_SUCCESSION = 60_000;
/** A smaller difference between two clocks (ms) may be only the time that the message took. */
const LEAST_SKEW = 2000;

export type Draft = Finding & Pick<KeptEntry, 'kind' | 'state'> & Change;

interface Kept {
  readonly entry: KeptEntry;
  readonly serial: number;
}

export class RecoveryRecord {
  /** Called after each change. `entry` is null for changes from other nodes. */
  onChange: (entry: KeptEntry | null) => void = () => {};
  readonly run = newId();
  /** Counts the changes of this run. */
  serial = 0;
  /** In the order of their last changes. */
  readonly #kept = new Map<string, Kept>();
  readonly #node: string;
  readonly #now: () => number;
  #lastAt = 0;

  constructor(node: string, now: () => number = Date.now) {
    this.#node = node;
    this.#now = now;
  }

  get entries(): KeptEntry[] {
    return Array.from(this.#kept.values(), ({ entry }) => entry);
  }

  get open(): KeptEntry[] {
    return this.entries.filter(isOpen);
  }

  get(id: string): KeptEntry | undefined {
    return this.#kept.get(id)?.entry;
  }

  add(draft: Draft): KeptEntry {
    const now = this.#now();
    // Entries of one millisecond must keep their order.
    const at = now <= this.#lastAt && now > this.#lastAt - LEAST_SKEW ? this.#lastAt + 1 : now;
    this.#lastAt = at;
    const blank = { by: null, outcome: '', times: 1, steps: [], until: null, stepAt: at, epoch: 0 };
    return this.#write({ ...blank, ...draft, id: newId(), at, node: this.#node, revision: 1 });
  }

  change(entry: KeptEntry, change: Change): KeptEntry {
    return this.#write({ ...entry, ...change, revision: entry.revision + 1 });
  }

  note({ kind, subject, why, what }: RecoveryEvent): void {
    const now = this.#now();
    const earlier = this.#own(kind).find(
      (entry) =>
        isSameSubject(entry.subject, subject) && entry.what === what && now - entry.until! < IN_SUCCESSION,
    );
    if (earlier === undefined) this.add({ kind, subject, why, what, state: 'done', until: now });
    else this.change(earlier, { why, times: earlier.times + 1, until: now });
  }

  /** Takes all conditions of a kind that this node sees now. Its other open ones end with `outcome`. */
  report(
    kind: ConditionKind,
    findings: readonly (Finding & Pick<KeptEntry, 'isSheddable'>)[],
    outcome: string,
  ): void {
    const open = this.#own(kind).filter(isOpen);
    const current = findings.slice(0, MAX_CONDITIONS);
    for (const entry of open)
      if (!current.some(({ subject }) => isSameSubject(subject, entry.subject)))
        this.change(entry, ended('done', outcome, this.#now()));
    for (const finding of current) {
      const known = open.find((entry) => isSameSubject(entry.subject, finding.subject));
      if (known === undefined) this.add({ ...finding, kind, state: 'active' });
      else if (known.why !== cut(finding.why) || known.isSheddable !== finding.isSheddable)
        this.change(known, finding);
    }
  }

  changesAfter(after: number): Changes {
    const page = new PageWriter<KeptEntry>(MAX_ENTRIES);
    const head = { run: this.run, now: this.#now(), latest: this.serial };
    for (const { entry, serial } of this.#kept.values()) {
      if (serial <= after) continue;
      if (page.isFull) return { ...head, entries: page.items, upTo: serial - 1 };
      page.add(entry);
    }
    return { ...head, entries: page.items, upTo: this.serial };
  }

  /** Takes the entries of another node, whose clock showed `now`. Their times move to this node's clock. */
  merge(entries: readonly KeptEntry[], now = this.#now()): void {
    const difference = this.#now() - now;
    const skew = Math.abs(difference) < LEAST_SKEW ? 0 : difference;
    const news = entries.filter((entry) => outranks(entry, this.get(entry.id)));
    for (const { at, stepAt, until, ...rest } of news)
      this.#put({
        ...rest,
        at: at + skew,
        stepAt: stepAt + skew,
        until: until === null ? null : until + skew,
      });
    if (news.length > 0) this.onChange(null);
  }

  #own(kind: EntryKind): KeptEntry[] {
    return this.entries.filter((entry) => entry.kind === kind && entry.node === this.#node);
  }

  #write(whole: KeptEntry): KeptEntry {
    const entry = { ...whole, why: cut(whole.why), what: cut(whole.what), outcome: cut(whole.outcome) };
    this.#put(entry);
    this.onChange(entry);
    return entry;
  }

  #put(entry: KeptEntry): void {
    this.#kept.delete(entry.id);
    this.#kept.set(entry.id, { entry, serial: ++this.serial });
    if (this.#kept.size > MAX_ENTRIES) this.#kept.delete(leastNeeded(this.entries).id);
  }
}

/** Two nodes may change an entry at once while they are cut off from each other. An end is never taken back. */
function outranks(entry: KeptEntry, known: KeptEntry | undefined): boolean {
  if (known === undefined) return true;
  return isOpen(entry) === isOpen(known) ? entry.revision > known.revision : isOpen(known);
}

/** The oldest finished entry of the most frequent kind. A flood of one event thus leaves the others in the record. */
function leastNeeded(entries: readonly KeptEntry[]): KeptEntry {
  const counts = new Map<EntryKind, number>();
  const finished = entries.filter((entry) => !isOpen(entry));
  for (const { kind } of finished) counts.set(kind, (counts.get(kind) ?? 0) + 1);
  const most = Math.max(...counts.values());
  const candidates =
    finished.length === 0 ? entries : finished.filter(({ kind }) => counts.get(kind) === most);
  return candidates.reduce((oldest, entry) => (entry.at < oldest.at ? entry : oldest));
}

function cut(text: string): string {
  return text.length > MAX_TEXT ? `${text.slice(0, MAX_TEXT - 1)}…` : text;
}

function newId(): string {
  return randomBytes(4).toString('hex');
}
