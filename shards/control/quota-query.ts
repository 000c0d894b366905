/** The cluster queries about quotas. */
import type { QuotaPage } from '../../lib/telemetry/quotas.js';
import type { QuotaAnswer, QuotaCall } from '../../lib/wire/quota.js';

/** The shard that keeps the quotas of its node. It never sleeps. */
export const QUOTA_SHARD = 0;

export interface Holder {
  readonly agentId: string;
  /** The id of its session, which is a secret. A handover keeps it, and a worker that restarts gets another. */
  readonly session: string;
}

export type QuotaQuery = { op: 'quota'; holder: Holder; call: QuotaCall } | { op: 'quotas' };
export type QuotaReply = { op: 'quota'; answer: QuotaAnswer } | { op: 'quotas'; page: QuotaPage };

export function isForQuotas(query: { readonly op: string }): query is QuotaQuery {
  return query.op === 'quota' || query.op === 'quotas';
}
