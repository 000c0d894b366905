import type { MailboxPage, MailboxRemoval, MailboxSummary } from '../../../../lib/mailbox.js';
import type { Release } from '../../../../lib/telemetry/activity.js';
import type { JobPage, JobRemoval } from '../../../../lib/telemetry/jobs.js';
import { type Backlog, JOB_STATES, type JobSummary } from '../../../../lib/telemetry/jobs.js';
import { LANES } from '../../../../lib/wire/frame.js';
import { count, flag, list, long, object, oneOf, orNothing, orNull, shape, text, trusted } from '../shape.js';
import { preview } from './agents.js';
import { missing, scope } from './rights.js';

const mailbox = shape<MailboxSummary>({
  name: long,
  kind: text,
  pattern: long,
  node: text,
  shard: count,
  waiting: count,
  unacked: count,
  delayed: orNothing(count),
  paused: orNothing(flag),
  refuses: orNothing(text),
  bytes: count,
  consumers: count,
  needed: orNothing(count),
  oldest: orNull(count),
  unusedSince: orNull(count),
});
const backlog = shape<Backlog>({
  largest: list(object({ asker: orNull(text), tenant: orNull(text), waiting: count })),
  others: count,
});
const job = shape<Omit<JobSummary, 'hidden'>>({
  offset: count,
  state: oneOf(...JOB_STATES),
  needsReader: orNothing(flag),
  from: text,
  topic: text,
  messageId: orNull(text),
  key: orNull(text),
  priority: oneOf(...LANES),
  storedAt: count,
  age: count,
  dueIn: orNull(count),
  task: orNull(object({ id: text, address: text })),
  attempts: count,
  reason: text,
  consumer: orNull(text),
  size: count,
  payload: preview,
});

export const page = object({ kind: orNull(text), cursor: orNull(text), limit: count, scope });
/** The jobs with offsets above `after`. A `state` of null matches all. */
export const jobs = object({ mailbox: text, state: oneOf(null, ...JOB_STATES), after: count, limit: count });

export const pageAnswer = object({
  page: shape<MailboxPage>({ mailboxes: list(mailbox), cursor: orNull(text), missing }),
});
export const removalAnswer = object({ removal: shape<MailboxRemoval>({ name: text, purged: count }) });
export const releaseAnswer = object({
  release: shape<Release>({ mailbox: text, agentId: text, released: count, others: count }),
});
export const jobsAnswer = object({
  page: trusted<JobPage>(object({ jobs: list(job), cursor: orNull(text), backlog: orNothing(backlog) })),
});
export const jobRemovalAnswer = object({ removal: shape<JobRemoval>({ mailbox: text, job }) });
