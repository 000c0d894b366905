/** Serves `/v1/mailboxes/<name>/jobs`. As with dead letters, only a reader that may receive a topic sees contents. */
import type { AdminRights } from '../../../../lib/security/admin-rights.js';
import {
  JOB_STATES,
  type JobPage,
  type JobRemoval,
  type JobSummary,
} from '../../../../lib/telemetry/jobs.js';
import type { MailboxAdmin } from '../../admin/mailbox-admin.js';
import { badParameter, checkNames, limitOf, textOf } from './query.js';

export async function jobPage(
  mailboxes: MailboxAdmin,
  name: string,
  query: URLSearchParams,
  admin: AdminRights,
): Promise<JobPage> {
  checkNames(query, ['state', 'cursor', 'limit']);
  const wanted = textOf(query, 'state');
  const state = JOB_STATES.find((one) => one === wanted) ?? null;
  if (state !== wanted) throw badParameter('state', `must be one of ${JOB_STATES.join(', ')}`);
  const after = textOf(query, 'cursor') === null ? 0 : offsetOf(query, 'cursor');
  const page = await mailboxes.jobs(name, { state, after, limit: limitOf(query) }, admin.scope('read'));
  return { jobs: page.jobs.map((job) => visible(job, admin)), cursor: page.cursor, backlog: page.backlog };
}

/** The caller checks that the client may change the mailbox. */
export async function jobRemoval(
  mailboxes: MailboxAdmin,
  name: string,
  query: URLSearchParams,
  admin: AdminRights,
): Promise<JobRemoval> {
  checkNames(query, ['offset']);
  const { mailbox, job } = await mailboxes.removeJob(name, offsetOf(query, 'offset'));
  return { mailbox, job: visible(job, admin) };
}

function offsetOf(query: URLSearchParams, name: string): number {
  const text = query.get(name) ?? '';
  if (!/^\d+$/.test(text) || !Number.isSafeInteger(Number(text)))
    throw badParameter(name, 'must be the offset of a job');
  return Number(text);
}

function visible(job: JobSummary, admin: AdminRights): JobSummary {
  if (admin.mayRead(job.topic)) return job;
  // The visible fields are named, so that a new field stays hidden.
  const { offset, state, from, topic, priority, storedAt, age, dueIn, attempts, consumer, size } = job;
  const shown = { offset, state, from, topic, priority, storedAt, age, dueIn, attempts, consumer, size };
  // The list of tasks shows this reader their names too.
  const { task, needsReader } = job;
  return { ...shown, task, needsReader, messageId: null, key: null, reason: '', payload: null, hidden: true };
}
