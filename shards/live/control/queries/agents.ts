import type { Identity } from '../../../../lib/security/identity.js';
import {
  ACTIVITY_STATES,
  type ActivityPage,
  type AgentActivity,
  type Handlers,
  type HeldJobs,
  TROUBLES,
} from '../../../../lib/telemetry/activity.js';
import type { HeldPublisher, SlowAgent, SlowPage } from '../../../../lib/telemetry/slow-agents.js';
import {
  isConversation,
  type TapFilter,
  type TappedMessage,
  type TappedPayload,
  type TapSample,
} from '../../../../lib/telemetry/tap.js';
import type { RouteReport } from '../../../../lib/topics/route-report.js';
import {
  MISS_REASONS,
  type NearMiss,
  type RoutedAgent,
  type RoutedGroup,
  type RoutedMailbox,
} from '../../../../lib/topics/route-report.js';
import { Encoding, LANES } from '../../../../lib/wire/frame.js';
import {
  type Checked,
  count,
  flag,
  list,
  long,
  object,
  oneOf,
  orNothing,
  orNull,
  pattern,
  shape,
  text,
  trusted,
} from '../shape.js';
import { grant, missing, scope, viewer } from './rights.js';

const holds = list(shape<HeldPublisher>({ agentId: text, topics: list(text), moreTopics: count }));
const slow = shape<SlowAgent>({
  agentId: text,
  node: text,
  state: oneOf('slow', 'stuck'),
  waiting: count,
  holds,
  moreHeld: count,
});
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
  finished: count,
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
const tapFilter = shape<TapFilter>({
  pattern: orNull(pattern),
  agent: orNull(text),
  lane: oneOf(null, ...LANES),
  conversation: orNull((ids) => list(text)(ids) && isConversation(ids as string[])),
});
export const preview = shape<TappedPayload>({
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
const routeReport = trusted<RouteReport>(
  object({
    agents: list(shape<RoutedAgent>({ agentId: text, node: text, pattern: text, stream: orNothing(flag) })),
    groups: list(shape<RoutedGroup>({ group: text, pattern: text, mailbox: text })),
    mailboxes: list(shape<RoutedMailbox>({ name: text, node: text, consumers: count })),
    counts: object({ agents: count, groups: count, mailboxes: count }),
    nodes: list(text),
    nearMisses: list(shape<NearMiss>({ pattern: text, reason: oneOf(...MISS_REASONS), owner: text })),
    missing,
  }),
);

/** `search` is in lower case. With `onlyStuck`, only stuck agents and those in `also` are listed or get a checkup. */
const choice = { search: text, limit: count, onlyStuck: orNothing(flag), also: orNothing(list(text)) };
export type AgentChoice = Checked<ReturnType<typeof object<typeof choice>>>;

/** `overdue` names the agents that hold a job too long. */
export const activity = object({ ...choice, overdue: list(text) });
/** The jobs that these agents hold, or with null all that are held too long. `withIdle` adds the mailboxes of which they hold none. */
export const heldJobs = object({
  agents: orNull(list(text)),
  withIdle: orNothing(flag),
  withBreakers: orNothing(flag),
});
export const tap = object({
  id: text,
  /** The name in the reader's token. It is missing without tokens. */
  reader: orNothing(long),
  /** Null closes the tap. */
  wanted: orNull(tapFilter),
  scope,
  /** From the previous answer. */
  replyPrefix: orNull(text),
});
/** With a viewer, a shard answers as if the receivers that are hidden from it did not exist. */
export const route = object({ topic: pattern, viewer: orNothing(viewer) });

export const activityAnswer = object({
  page: shape<ActivityPage>({ agents: list(agent), totals, matched: count, missing }),
});
export const heldJobsAnswer = object({ page: object({ tasks, missing }) });
export const slowAnswer = object({ page: shape<SlowPage>({ slow: list(slow), missing }) });
/** The fields that decide the agent's rights, and the milliseconds since `AgentRecord.startedAt`. */
export const grantAnswer = object({
  grant: orNull(grant),
  subject: orNothing(long),
  claims: orNothing(trusted<Identity['claims']>(object({}))),
  age: orNothing(count),
});
/** `replyPrefix` says how the reply addresses of the filter's agent begin. It is null without such a session. */
export const tapAnswer = object({
  sample: shape<TapSample>({ messages: list(tapped), leftOut: count, missing }),
  replyPrefix: orNull(text),
});
export const routeAnswer = object({ report: routeReport });
