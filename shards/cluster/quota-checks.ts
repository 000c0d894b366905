/** Validates another node's queries and answers about quotas. */
import type { QuotaPage, QuotaSummary, QuotaWaiter } from '../../lib/telemetry/quotas.js';
import { LANE_COUNT, LANES } from '../../lib/wire/frame.js';
import type { Quota, QuotaAnswer, QuotaCall } from '../../lib/wire/quota.js';
import type { Holder } from '../control/quota-query.js';
import { count, flag, list, oneOf, orNothing, orNull, shape, text } from './shape.js';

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
  limits: shape({ requests: orNull(count), tokens: orNull(count), concurrency: orNull(count) }),
  used: shape({ requests: count, tokens: sum }),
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

export const QUOTA_QUERIES = {
  quota: shape({ holder: shape<Holder>({ agentId: text, session: text }), call }),
  quotas: shape({}),
};
export const QUOTA_REPLIES = {
  quota: shape({ answer: shape<QuotaAnswer>({ granted: flag, epoch: text }) }),
  quotas: shape({ page: shape<QuotaPage>({ quotas: list(summary), total: count, missing: list(text) }) }),
};
