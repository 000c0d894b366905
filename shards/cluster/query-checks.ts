/** Validates the queries and answers of another node before a shard sees them. */

import { FlowbusError } from '../../lib/errors.js';
import type { MailboxSummary } from '../../lib/mailbox.js';
import type { AdminScope } from '../../lib/security/admin-rights.js';
import { parseGrant } from '../../lib/security/grant.js';
import type { Viewer } from '../../lib/security/rights.js';
import {
  ACTIVITY_STATES,
  type ActivityPage,
  type AgentActivity,
  type Handlers,
  type HeldJobs,
  type Release,
  TROUBLES,
} from '../../lib/telemetry/activity.js';
import type { Stored } from '../../lib/telemetry/figures.js';
import { type Backlog, JOB_STATES, type JobSummary } from '../../lib/telemetry/jobs.js';
import type { HeldPublisher, SlowAgent } from '../../lib/telemetry/slow-agents.js';
import {
  isConversation,
  type TapFilter,
  type TappedMessage,
  type TappedPayload,
  type TapSample,
} from '../../lib/telemetry/tap.js';
import {
  MISS_REASONS,
  type NearMiss,
  type RoutedAgent,
  type RoutedGroup,
  type RoutedMailbox,
} from '../../lib/topics/route-report.js';
import { Encoding, LANE_COUNT, LANES } from '../../lib/wire/frame.js';
import type { TaskAnswer } from '../../lib/wire/task.js';
import { parseLetterId } from '../admin/dead-letter-view.js';
import type { Answer, Query } from '../control/query.js';
import type { TaskQuery } from '../control/task-query.js';
import { readLetterNote } from '../dead-letters/dead-letter.js';
import {
  BUCKETS,
  figuresOf,
  MAX_MINUTES_ASKED,
  READING_NUMBERS,
  TIMING_NUMBERS,
} from '../telemetry/reading.js';
import { PAYLOAD_QUERIES, PAYLOAD_REPLIES } from './payload-checks.js';
import { QUOTA_QUERIES, QUOTA_REPLIES } from './quota-checks.js';
import { RECOVERY_REPLIES, recoveryQuery } from './recovery-checks.js';
import { SCHEDULE_REPLIES, scheduleQueries } from './schedule-checks.js';
import {
  address,
  byField,
  type Check,
  count,
  flag,
  list,
  long,
  oneOf,
  orNothing,
  orNull,
  pattern,
  shape,
  text,
} from './shape.js';
import { shareChecks } from './share-checks.js';
import { workersAnswer, workersQuery } from './supervisor-checks.js';
import { ARCHIVE_QUERIES, taskAnswer, taskListQuery, taskPage, taskQuery } from './task-checks.js';
import { WORK_REPLIES, workQueries } from './work-checks.js';

/** Nodes before 0.2.0 send the calls of tasks this way too, see task-relay.ts. */
export interface QueryBody {
  readonly ask: Query | ({ readonly op: 'task' } & TaskQuery<string>) | null;
  readonly answer: Answer | { readonly op: 'task'; readonly answer: TaskAnswer<string> } | null;
}

const id: Check = (value) => typeof value === 'string' && parseLetterId(value) !== null;
const place = shape({ node: text, slot: count, number: count });
const filter = shape({
  mailbox: orNull(text),
  kind: orNull(text),
  pattern: orNull(text),
  since: orNull((value) => typeof value === 'number'),
});
const letterIn = (lanes: number): Check =>
  shape({
    from: text,
    topic: long,
    lane: (value) => count(value) && (value as number) < lanes,
    storedAt: count,
    note: (value) => readLetterNote(JSON.stringify(value) ?? '') !== null,
    frame: long,
  });
const summary = shape({
  id,
  kind: text,
  cause: text,
  mailbox: long,
  topic: long,
  from: text,
  storedAt: count,
  diedAt: count,
  failures: count,
  reason: long,
  size: count,
});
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
  bytes: count,
  consumers: count,
  needed: orNothing(count),
  oldest: orNull(count),
  unusedSince: orNull(count),
});
const backlog = shape<Backlog>({
  largest: list(shape({ asker: orNull(text), tenant: orNull(text), waiting: count })),
  others: count,
});
const holds = list(shape<HeldPublisher>({ agentId: text, topics: list(text), moreTopics: count }));
const slow = shape<SlowAgent>({
  agentId: text,
  node: text,
  state: oneOf('slow', 'stuck'),
  waiting: count,
  holds,
  moreHeld: count,
});
const amount: Check = (value) => Number.isFinite(value) && (value as number) >= 0;
const amounts = (names: readonly string[], check = amount): Record<string, Check> =>
  Object.fromEntries(names.map((name) => [name, check]));
const latency: Check = (value) => list(amount)(value) && (value as number[]).length <= BUCKETS;
const reading = shape({
  ...amounts(READING_NUMBERS),
  latency,
  live: orNothing(shape({ ...amounts(TIMING_NUMBERS), latency })),
  stored: orNothing(shape<Stored>({ backlog: amount, deadLetters: amount })),
});
const figures: Record<string, Check> = Object.fromEntries(
  Object.entries(figuresOf([])).map(([group, values]) => [
    group,
    shape(amounts(Object.keys(values), orNull(amount))),
  ]),
);
const shardStats = shape({ ...figures, liveLatency: orNothing(figures.latency), shard: count, state: text });
const missing = list(text);
const tasks = list(
  shape<HeldJobs>({
    agentId: text,
    mailbox: long,
    held: count,
    heldFor: count,
    waiting: count,
    others: count,
    timeouts: orNothing(count),
    breaker: orNothing(flag),
  }),
);
const agent = shape<Omit<AgentActivity, 'openBreakers'>>({
  agentId: text,
  agentType: text,
  node: text,
  shard: count,
  state: oneOf(...ACTIVITY_STATES),
  trouble: oneOf(...TROUBLES, null),
  sent: count,
  received: count,
  finished: orNothing(count),
  waitingBytes: count,
  shed: count,
  handlers: orNull(shape<Handlers>({ running: count, longest: count, topic: text, queued: count })),
  unanswered: count,
  unansweredFor: count,
  roundTrip: orNull(Number.isFinite),
  silentFor: count,
  holds,
  moreHeld: count,
  tasks,
});
const totals = shape<ActivityPage['totals']>({ stuck: count, slow: count, away: count, ok: count });
const scope = orNothing(shape<AdminScope>({ agentId: text, lists: list(list(long)) }));
const many: Check = (value) =>
  shape({ place, scope })(value) || shape({ filter, cursor: orNull(id), scope })(value);
const grant: Check = (value) => {
  try {
    parseGrant(value, 'grant');
    return true;
  } catch {
    return false;
  }
};
const tapFilter = shape<TapFilter>({
  pattern: orNull(pattern),
  agent: orNull(text),
  lane: oneOf(null, ...LANES),
  conversation: orNull((ids) => list(text)(ids) && isConversation(ids as string[])),
});
const preview = shape<TappedPayload>({
  encoding: oneOf(...Object.keys(Encoding)),
  data: long,
  base64: flag,
  cut: flag,
});
const tapped = shape<TappedMessage>({
  topic: text,
  from: text,
  lane: oneOf(...LANES),
  assured: flag,
  size: count,
  node: text,
  time: Number.isFinite,
  correlation: orNull(text),
  replyTo: orNull(text),
  traceId: orNull(text),
  payload: preview,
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
  task: orNull(shape({ id: text, address: text })),
  attempts: count,
  reason: text,
  consumer: orNull(text),
  size: count,
  payload: preview,
});
const viewer = shape<Viewer>({ agentId: text, sources: list(list(grant)) });
const routeReport = shape({
  agents: list(shape<RoutedAgent>({ agentId: text, node: text, pattern: text, stream: orNothing(flag) })),
  groups: list(shape<RoutedGroup>({ group: text, pattern: text, mailbox: text })),
  mailboxes: list(shape<RoutedMailbox>({ name: text, node: text, consumers: count })),
  counts: shape({ agents: count, groups: count, mailboxes: count }),
  nodes: list(text),
  nearMisses: list(shape<NearMiss>({ pattern: text, reason: oneOf(...MISS_REASONS), owner: text })),
  missing,
});

const QUERIES: { readonly [Op in Query['op'] | 'task']: Check } = {
  list: shape({ filter, cursor: orNull(id), limit: count, scope }),
  show: shape({ place, scope }),
  replay: many,
  purge: many,
  put: shape({ mailbox: text, letter: letterIn(LANE_COUNT) }),
  mailboxes: shape({ kind: orNull(text), cursor: orNull(text), limit: count, scope }),
  remove: shape({ mailbox: text, force: flag }),
  release: shape({ mailbox: text, agentId: text }),
  move: shape({ mailbox: text, to: text }),
  workers: workersQuery,
  jobs: shape({ mailbox: text, state: oneOf(null, ...JOB_STATES), after: count, limit: count }),
  'remove-job': shape({ mailbox: text, offset: count }),
  activity: shape({
    search: text,
    limit: count,
    onlyStuck: orNothing(flag),
    also: orNothing(list(text)),
    overdue: list(text),
  }),
  tasks: shape({ agents: orNull(list(text)), withIdle: orNothing(flag), withBreakers: orNothing(flag) }),
  ...PAYLOAD_QUERIES,
  ...ARCHIVE_QUERIES,
  ...workQueries(scope),
  ...QUOTA_QUERIES,
  share: shareChecks(grant).query,
  ...scheduleQueries(scope, grant),
  task: taskQuery(long),
  'task-list': taskListQuery(scope, viewer),
  'task-delete': shape({ mailbox: text, tasks: list(shape({ address: text, createdAt: orNothing(count) })) }),
  recovery: recoveryQuery,
  slow: shape({}),
  barrier: shape({}),
  tap: shape({ id: text, wanted: orNull(tapFilter), scope, replyPrefix: orNull(text) }),
  stats: shape({ window: count }),
  history: shape({ first: count, count: (value) => count(value) && (value as number) <= MAX_MINUTES_ASKED }),
  grant: shape({ agentId: text, shard: count }),
  'move-agent': shape({ agentId: text, shard: count, url: address }),
  // Only a shard of the same node asks this.
  input: () => false,
  route: shape({ topic: pattern, viewer: orNothing(viewer) }),
};
const ANSWERS: { readonly [Op in Answer['op'] | 'task']: Check } = {
  list: shape({ page: shape({ letters: list(summary), cursor: orNull(id), missing }) }),
  // A damaged message may have any lane that fits into its header.
  show: shape({ letter: letterIn(8), address: orNothing(text) }),
  done: shape({
    count: shape({
      done: count,
      refused: list(shape({ id: text, code: text })),
      cursor: orNull(id),
      missing,
    }),
  }),
  mailboxes: shape({ page: shape({ mailboxes: list(mailbox), cursor: orNull(text), missing }) }),
  removed: shape({ removal: shape({ name: text, purged: count }) }),
  released: shape({
    release: shape<Release>({ mailbox: text, agentId: text, released: count, others: count }),
  }),
  workers: workersAnswer,
  jobs: shape({ page: shape({ jobs: list(job), cursor: orNull(text), backlog: orNothing(backlog) }) }),
  'job-removed': shape({ removal: shape({ mailbox: text, job }) }),
  activity: shape({ page: shape<ActivityPage>({ agents: list(agent), totals, matched: count, missing }) }),
  tasks: shape({ page: shape({ tasks, missing }) }),
  slow: shape({ page: shape({ slow: list(slow), missing }) }),
  grant: shape({
    grant: orNull(grant),
    subject: orNothing(long),
    claims: orNothing(shape({})),
    needsGrant: orNothing(flag),
    age: orNothing(count),
  }),
  tap: shape({
    sample: shape<TapSample>({ messages: list(tapped), leftOut: count, missing }),
    replyPrefix: orNull(text),
  }),
  stats: shape({ nodes: list(shape({ node: text, reading, shards: list(shardStats) })), missing }),
  history: shape({ nodes: list(shape({ node: text, minutes: list(orNull(reading)) })), missing }),
  route: shape({ report: routeReport }),
  ...PAYLOAD_REPLIES,
  ...RECOVERY_REPLIES,
  ...WORK_REPLIES,
  ...QUOTA_REPLIES,
  share: shareChecks(grant).reply,
  ...SCHEDULE_REPLIES,
  task: shape({ answer: taskAnswer(long) }),
  'task-list': shape({ page: taskPage }),
  'task-delete': shape({ deletion: shape({ deleted: count, kept: count }) }),
  'archive-wanted': shape({ wanted: list(count), upTo: count }),
  'agent-moved': shape({ hasLeft: flag }),
  passed: shape({}),
  failed: shape({ code: text, message: long }),
};

const body = shape<QueryBody>({
  ask: orNull(byField('op', QUERIES)),
  answer: orNull(byField('op', ANSWERS)),
});

/** Throws BAD_CONTROL unless the JSON is a valid query or answer. */
export function readQueryBody(json: string): QueryBody {
  let value: unknown;
  try {
    value = JSON.parse(json);
  } catch (cause) {
    throw new FlowbusError('BAD_CONTROL', undefined, { cause });
  }
  if (!body(value)) throw new FlowbusError('BAD_CONTROL');
  return value as QueryBody;
}
