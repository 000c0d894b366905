/** Shows the record to people: its pages, and the agents that fail again and again. */
import {
  type EntryKind,
  type FailurePattern,
  isOpen,
  type RecoveryEntry,
  type RecoveryPage,
  type ShownEntry,
} from '../../../lib/telemetry/recovery.js';
import type { EntryFilter, KeptEntry } from '../../live/control/queries/recovery.js';
import { PageWriter } from '../../serving/admin/page-writer.js';
import { describeUndo } from './actions.js';

const FAILURES: ReadonlySet<EntryKind> = new Set(['plan', 'breaker', 'crash']);
/** This many failures of one agent within this time (ms) are a pattern. */
const LEAST_FAILURES = 3;
const PATTERN_SPAN = 24 * 60 * 60_000;
const MAX_PATTERNS = 10;

export function shown({ revision, stepAt, epoch, isSheddable, ...entry }: KeptEntry): ShownEntry {
  return { ...entry, undo: describeUndo(entry) };
}

/** A cursor is the id of the last entry of a page. If the record has dropped that entry, the list ends. */
export function pageOf(
  entries: readonly KeptEntry[],
  { onlyOpen, agent, cursor, limit }: EntryFilter,
  now: number,
): Pick<RecoveryPage, 'entries' | 'cursor' | 'patterns'> {
  const newestFirst = entries
    .filter(({ subject }) => agent === null || (subject.kind === 'agent' && subject.name === agent))
    .sort((a, b) => b.at - a.at || a.id.localeCompare(b.id));
  const patterns = patternsOf(newestFirst, now);
  const start = newestFirst.findIndex(({ id }) => id === cursor) + 1;
  const page = new PageWriter<ShownEntry>(limit);
  for (const entry of cursor !== null && start === 0 ? [] : newestFirst.slice(start)) {
    if (onlyOpen && !isOpen(entry)) continue;
    if (page.isFull) return { entries: page.items, cursor: page.items.at(-1)!.id, patterns };
    page.add(shown(entry));
  }
  return { entries: page.items, cursor: null, patterns };
}

function patternsOf(newestFirst: readonly RecoveryEntry[], now: number): FailurePattern[] {
  const patterns = new Map<string, FailurePattern>();
  for (const { kind, subject, at, until, times, why } of newestFirst) {
    if (!FAILURES.has(kind) || subject.kind !== 'agent' || now - (until ?? now) > PATTERN_SPAN) continue;
    const later = patterns.get(subject.name) ?? { agentId: subject.name, failures: 0, why };
    patterns.set(subject.name, { ...later, failures: later.failures + times, since: at });
  }
  return [...patterns.values()]
    .filter(({ failures }) => failures >= LEAST_FAILURES)
    .sort((a, b) => b.failures - a.failures)
    .slice(0, MAX_PATTERNS);
}
