/** Builds pages of query results, and merges the answers of several shards or nodes into one. */

import type { LetterSummary } from '../../../lib/dead-letter.js';
import { FlowbusError, isErrorCode } from '../../../lib/errors.js';
import type { MailboxSummary } from '../../../lib/mailbox.js';
import { sampleOf } from '../../../lib/telemetry/damage-reports.js';
import type { ClusterReply } from '../../live/control/cluster-call.js';
import { type LetterLocation, letterId, parseLetterId } from '../../live/control/queries/letters.js';
import { subscribersReply, UNKNOWN_READER } from '../../live/control/queries/payloads.js';
import type { Answer, MergedOp, Query } from '../../live/control/query.js';
import { mergeQuotaPages } from '../../tasks/quotas/quotas.js';
import { mergeTaskPages } from '../../tasks/reading/lists.js';
import { mergeSchedulePages } from '../../tasks/schedules/lists.js';
import { mergeActivity, mergeJobs } from './activity-pages.js';
import { newestFirst } from './dead-letter-view.js';
import { PageWriter } from './page-writer.js';
import { mergeReports } from './route-reports.js';
import { mergeSamples } from './tap-sampler.js';
import { mergeWork } from './work-answers.js';

/** An answer names at most this many letters that could not be replayed. */
export const MAX_REFUSED = 10;

/** The name of a shard or node, and its answer. Null means that it did not answer. */
export type Answered = readonly [source: string, answer: Answer | null];

/** The order of a list. Each item has a sort key, and a cursor is a key written as text. */
interface Order<Item, Key> {
  keyOf(item: Item): Key;
  read(cursor: string): Key;
  write(key: Key): string;
  compare(a: Key, b: Key): number;
}

const BY_DEATH: Order<LetterSummary, LetterLocation> = {
  keyOf: ({ id }) => parseLetterId(id)!,
  read: (cursor) => parseLetterId(cursor)!,
  write: letterId,
  compare: newestFirst,
};

const BY_NAME: Order<MailboxSummary, string> = {
  keyOf: ({ name }) => name,
  read: (cursor) => cursor,
  write: (name) => name,
  compare: (a, b) => (a < b ? -1 : Number(a > b)),
};

export function failed({ code, message }: FlowbusError): Answer {
  return { op: 'failed', code, message };
}

/** Returns the answer if it has the expected `op`. Otherwise throws the error that it carries. */
export function expectAnswer<Op extends ClusterReply['op']>(
  answer: ClusterReply,
  op: Op,
): ClusterReply & { op: Op } {
  if (answer.op === op) return answer as ClusterReply & { op: Op };
  const { code, message } = answer.op === 'failed' ? answer : { code: 'INTERNAL', message: '' };
  throw new FlowbusError(isErrorCode(code) ? code : 'INTERNAL', message);
}

/**
 * Merges the answers to one query. One failure fails the whole query. NO_JOURNAL is the exception: it counts
 * only if every source gives it.
 */
export function mergeAnswers(query: Query, answers: readonly Answered[]): Answer {
  if (query.op === 'tap') return mergeSamples(answers);
  if (query.op === 'stats' || query.op === 'history') return mergeFigures(query, answers);
  const given = answers.flatMap(([, answer]) => answer ?? []);
  const failures = given.filter((answer) => answer.op === 'failed');
  const failure = failures.find(({ code }) => code !== 'NO_JOURNAL');
  if (failure !== undefined) return failure;
  if (failures.length > 0 && failures.length === answers.length) return failures[0];
  const silent = answers.flatMap(([source, answer]) => (answer === null ? source : []));
  return mergeParts(query, given, silent);
}

/** `silent` names the sources that did not answer. */
function mergeParts(query: Query, answers: readonly Answer[], silent: readonly string[]): Answer {
  const withOp = <Op extends Answer['op']>(op: Op) =>
    answers.filter((answer): answer is Extract<Answer, { op: Op }> => answer.op === op);
  const missingOf = (parts: readonly { readonly missing: readonly string[] }[]): string[] => [
    ...silent,
    ...parts.flatMap(({ missing }) => missing),
  ];
  switch (query.op) {
    case 'route': {
      const reports = withOp('route').map(({ report }) => report);
      return { op: 'route', report: mergeReports(query.topic, reports, silent) };
    }
    case 'subscribers': {
      const names = withOp('subscribers').flatMap((reply) => reply.names);
      return subscribersReply(silent.length === 0 ? names : [...names, UNKNOWN_READER]);
    }
    case 'work':
      return mergeWork(withOp('work'), missingOf(withOp('work').map(({ page }) => page)));
    case 'task-waits':
      return { op: 'task-waits', waits: withOp('task-waits').flatMap(({ waits }) => waits) };
    case 'quotas': {
      const pages = withOp('quotas').map(({ page }) => page);
      return { op: 'quotas', page: mergeQuotaPages(pages, missingOf(pages)) };
    }
    case 'schedules': {
      const pages = withOp('schedules').map(({ page }) => page);
      return { op: 'schedules', page: mergeSchedulePages(query, pages, missingOf(pages)) };
    }
    case 'schedule-count':
      return {
        op: 'schedule-count',
        count: withOp('schedule-count').reduce((sum, { count }) => sum + count, 0),
      };
    case 'promise-delete': {
      const parts = withOp('promise-delete');
      const count = parts.reduce((sum, part) => sum + part.count, 0);
      return { op: 'promise-delete', count, missing: missingOf(parts) };
    }
    case 'archive-recall': {
      const parts = withOp('archive-recall');
      if (silent.length > 0)
        return failed(
          new FlowbusError('MAILBOX_UNAVAILABLE', 'A shard has not said which archived tasks it has.'),
        );
      return {
        op: query.op,
        isDone: parts.every((one) => one.isDone),
        areHomesWhole: parts.every((one) => one.areHomesWhole),
        areCopiesWhole: parts.every((one) => one.areCopiesWhole),
      };
    }
    case 'archive-references':
      return { op: query.op, stored: withOp(query.op).flatMap(({ stored }) => stored) };
    case 'archive-partial':
      return mergePartialMailboxes(withOp('archive-partial'));
    case 'slow': {
      const pages = withOp('slow').map(({ page }) => page);
      return { op: 'slow', page: { slow: pages.flatMap(({ slow }) => slow), missing: missingOf(pages) } };
    }
    case 'activity': {
      const pages = withOp('activity').map(({ page }) => page);
      return { op: 'activity', page: mergeActivity(pages, query.limit, missingOf(pages)) };
    }
    case 'tasks': {
      const pages = withOp('tasks').map(({ page }) => page);
      const tasks = mergeJobs(pages.map((page) => page.tasks));
      return { op: 'tasks', page: { tasks, missing: missingOf(pages) } };
    }
    case 'task-list': {
      const pages = withOp('task-list').map(({ page }) => page);
      return { op: 'task-list', page: mergeTaskPages(query, pages, missingOf(pages)) };
    }
    case 'list': {
      const pages = withOp('list').map(({ page }) => page);
      const letters = pages.map((page) => page.letters);
      const { items, cursor } = onePage(BY_DEATH, letters, horizonOf(BY_DEATH, pages), query.limit);
      return { op: 'list', page: { letters: items, cursor, missing: missingOf(pages) } };
    }
    case 'mailboxes': {
      const pages = withOp('mailboxes').map(({ page }) => page);
      const mailboxes = pages.map((page) => page.mailboxes);
      const { items, cursor } = onePage(BY_NAME, mailboxes, horizonOf(BY_NAME, pages), query.limit);
      return { op: 'mailboxes', page: { mailboxes: items, cursor, missing: missingOf(pages) } };
    }
    default: {
      // Each query for all shards needs a case above. Those left are `replay` and `purge`.
      query.op satisfies Exclude<Query['op'], Exclude<MergedOp, 'tap'>>;
      const counts = withOp('done').map(({ count }) => count);
      const done = counts.reduce((sum, count) => sum + count.done, 0);
      const refused = counts.flatMap((count) => count.refused).slice(0, MAX_REFUSED);
      const end = horizonOf(BY_DEATH, counts);
      const cursor = end === undefined ? null : letterId(end);
      return { op: 'done', count: { done, refused, cursor, missing: missingOf(counts) } };
    }
  }
}

export function mergePartialMailboxes(
  samples: readonly Answer<'archive-partial'>[],
): Answer<'archive-partial'> {
  const names = samples.flatMap((one) => one.names);
  const count = samples.reduce((sum, one) => sum + one.count, 0);
  return {
    op: 'archive-partial',
    members: [...new Set(samples.flatMap(({ members }) => members))],
    ...sampleOf(names, count),
  };
}

/** Each node answers for itself alone. A node that fails counts as missing. */
function mergeFigures({ op }: Query<'stats' | 'history'>, answers: readonly Answered[]): Answer {
  const nodes: unknown[] = [];
  const missing: string[] = [];
  for (const [source, answer] of answers) {
    if (answer?.op === op) nodes.push(...answer.nodes);
    else if (answer?.op !== 'failed' || answer.code !== 'NO_JOURNAL') missing.push(source);
  }
  return { op, nodes, missing } as Answer;
}

/**
 * Returns the earliest cursor among the parts. Beyond it, some part may have items that it has not listed.
 */
function horizonOf<Item, Key>(
  { read, compare }: Order<Item, Key>,
  parts: readonly { readonly cursor: string | null }[],
): Key | undefined {
  return parts
    .flatMap(({ cursor }) => (cursor === null ? [] : read(cursor)))
    .sort(compare)
    .at(0);
}

function onePage<Item, Key>(
  { keyOf, write, compare }: Order<Item, Key>,
  pages: readonly (readonly Item[])[],
  horizon: Key | undefined,
  limit: number,
): { items: Item[]; cursor: string | null } {
  const all = pages.flatMap((items) => items.map((item) => ({ item, key: keyOf(item) })));
  const page = new PageWriter<Item>(limit);
  for (const { item, key } of all.sort((a, b) => compare(a.key, b.key))) {
    if (horizon !== undefined && compare(key, horizon) > 0) break;
    if (page.isFull) return { items: page.items, cursor: write(keyOf(page.items.at(-1)!)) };
    page.add(item);
  }
  return { items: page.items, cursor: horizon === undefined ? null : write(horizon) };
}
