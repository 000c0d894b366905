/** The shapes of the queries about quotas. */
import type { QuotaPage, QuotaSummary, QuotaWaiter } from '../../../../lib/telemetry/quotas.js';
import { LANE_COUNT, LANES } from '../../../../lib/wire/frame.js';
import type { Quota, QuotaAnswer, QuotaCall } from '../../../../lib/wire/quota.js';
import { type Checked, count, flag, list, object, oneOf, orNothing, orNull, shape, text } from '../shape.js';
import { missing } from './rights.js';

/** The shard that keeps the quotas of its node. It never sleeps. */
export const QUOTA_SHARD = 0;

const limit = orNothing((value) => count(value) && value !== 0);
const call = shape<QuotaCall>({
  call: oneOf('quota'),
  action: oneOf('take', 'renew', 'settle'),
  quota: shape<Quota>({ name: text, requests: limit, tokens: limit, concurrency: limit }),
  ticket: text,
  tokens: count,
  lane: orNothing((value) => count(value) && (value as number) < LANE_COUNT),
  waited: orNothing(count),
  task: orNothing(text),
  used: orNothing(count),
  pause: orNothing(count),
  epoch: orNothing(text),
});
/** Sums of what agents state may exceed the safe integers. */
const sum = Number.isFinite;
const summary = shape<QuotaSummary>({
  name: text,
  node: text,
  limits: object({ requests: orNull(count), tokens: orNull(count), concurrency: orNull(count) }),
  used: object({ requests: count, tokens: sum }),
  running: count,
  waiting: count,
  longestWait: sum,
  waiters: list(
    shape<QuotaWaiter>({
      agentId: text,
      task: orNull(text),
      priority: oneOf(...LANES),
      tokens: count,
      waited: sum,
    }),
  ),
  pausedFor: count,
});

/** `session` is the id of its session, which is a secret. A handover keeps it, and a worker that restarts gets another. */
const holder = object({ agentId: text, session: text });
export type Holder = Checked<typeof holder>;

export const ticket = object({ holder, call });
export const ticketAnswer = object({ answer: shape<QuotaAnswer>({ granted: flag, epoch: text }) });
export const pageAnswer = object({
  page: shape<QuotaPage>({ quotas: list(summary), total: count, missing }),
});
