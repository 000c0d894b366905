/** Lists the jobs of a mailbox, and removes one. This runs on the shard where the mailbox lives. */

import { FlowbusError } from '../../../lib/errors.js';
import type { JobState, JobSummary } from '../../../lib/telemetry/jobs.js';
import { decodeTopic } from '../../../lib/topics/topic.js';
import { Extensions } from '../../../lib/wire/extensions.js';
import {
  HEADER_SIZE,
  LANES,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_TOPIC_LENGTH,
  readU32,
} from '../../../lib/wire/frame.js';
import { standInOf } from '../../../lib/wire/stand-in.js';
import { markOf } from '../../../lib/wire/task-mark.js';
import { textOrHex } from '../../../lib/wire/text.js';
import type { Strides } from '../../base/queues/chores.js';
import type { Answer, Query } from '../../live/control/query.js';
import { EntryState, type MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Mailboxes } from '../../stored/mailboxes/mailboxes.js';
import { listedReason } from './dead-letter-view.js';
import { PageWriter } from './page-writer.js';
import { previewOf } from './payload-preview.js';

/** A search for one page ends after this time (ms), or its caller would give up. The next page goes on. */
const SEARCH_TIME = 1000;

/** An entry in any other state is no job. */
const STATES: { readonly [State in EntryState]?: JobState } = {
  [EntryState.ready]: 'waiting',
  [EntryState.setAside]: 'waiting',
  [EntryState.forHost]: 'waiting',
  [EntryState.parked]: 'blocked',
  [EntryState.delayed]: 'delayed',
  [EntryState.resting]: 'resting',
  [EntryState.suspended]: 'suspended',
  [EntryState.leased]: 'running',
};

const extensions = new Extensions();

export function* listJobs(
  { wall, tasks }: Mailboxes,
  home: Home,
  { state: wanted, after, limit }: Query<'jobs' | 'remove-job'> & { op: 'jobs' },
): Strides<Answer> {
  const backlog = after === 0 ? yield* tasks.backlogOf(home) : undefined;
  const page = new PageWriter<JobSummary>(limit);
  const until = performance.now() + SEARCH_TIME;
  let cursor: string | null = null;
  for (const entry of home.mailbox.entries(after + 1)) {
    const state = stateOf(home, entry);
    const matches = state !== undefined && (wanted === null || state === wanted);
    if ((matches && page.isFull) || performance.now() > until) {
      cursor = String(entry.offset - 1);
      break;
    }
    if (matches) page.add(summaryOf(home, entry.followClock(wall.shift), state, wall.now()));
    // This lets the next packed job reuse the object. A million new ones would cause a long garbage collection.
    home.mailbox.save(entry);
    yield;
  }
  return { op: 'jobs', page: { jobs: page.items, cursor, ...(backlog && { backlog }) } };
}

/** The journal has the removal when this returns. Throws NOT_FOUND or MAILBOX_UNAVAILABLE. */
export function removeJob(mailboxes: Mailboxes, home: Home, offset: number): Answer {
  const { name } = home.notice;
  // The copy is taking over, and would bring the job back.
  if (home.role.hasSuccessor)
    throw new FlowbusError(
      'MAILBOX_UNAVAILABLE',
      `The mailbox ${name} is moving to another node. Try again.`,
    );
  // A job of this cycle is withdrawn if the journal refuses it, so finish its write first.
  mailboxes.cycle();
  const entry = home.mailbox.find(offset);
  const state = entry === null ? undefined : stateOf(home, entry);
  if (entry === null || state === undefined)
    throw new FlowbusError(
      'NOT_FOUND',
      `The mailbox ${name} has no job at offset ${offset}. It was acked or removed, became a dead letter, or never existed.`,
    );
  const job = summaryOf(home, entry.followClock(mailboxes.wall.shift), state, mailboxes.wall.now());
  home.free([{ from: entry.from, frame: entry.bytes.subarray(entry.start, entry.end) }]);
  home.remove(entry);
  mailboxes.cycle();
  return { op: 'job-removed', removal: { mailbox: name, job } };
}

function stateOf({ mailbox }: Home, entry: MailboxEntry): JobState | undefined {
  const state = STATES[entry.state];
  // The mailbox parks a job only when its turn comes.
  return state === 'waiting' && mailbox.waitsForKey(entry) ? 'blocked' : state;
}

function summaryOf({ mailbox }: Home, entry: MailboxEntry, state: JobState, wall: number): JobSummary {
  const { offset, from, bytes, start, end, storedAt } = entry;
  const size = readU32(bytes, start + OFFSET_PAYLOAD_SIZE);
  const topicEnd = start + HEADER_SIZE + bytes[start + OFFSET_TOPIC_LENGTH];
  extensions.read(bytes, topicEnd, end - size);
  const isPaused =
    state === 'delayed' || state === 'resting' || (state === 'suspended' && Number.isFinite(entry.due));
  const task = markOf(bytes, start, end)?.task;
  const standIn = standInOf(bytes, start, end);
  const { consumers } = mailbox;
  const hasOnlyOld = consumers.length > 0 && !consumers.some(({ readsStandIns }) => readsStandIns);
  const needsReader = standIn !== null && state === 'waiting' && hasOnlyOld;
  return {
    offset,
    state,
    ...(needsReader && { needsReader }),
    task: task === undefined ? null : { id: task.id, address: task.address },
    from,
    topic: entry.topic || (decodeTopic(bytes, start + HEADER_SIZE, topicEnd) ?? ''),
    messageId: extensions.messageId && textOrHex(extensions.messageId),
    key: entry.key || null,
    priority: LANES[entry.lane],
    storedAt: Math.round(storedAt),
    age: Math.max(0, Math.round(wall - storedAt)),
    dueIn: isPaused ? Math.max(0, Math.round(entry.due - performance.now())) : null,
    attempts: entry.failures + Number(state === 'running'),
    reason: listedReason(entry.attempts ?? []),
    consumer: entry.consumer?.name ?? null,
    size: standIn?.size ?? size,
    payload: previewOf(bytes, start, end),
  };
}
