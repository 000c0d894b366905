/** Holds tickets of quotas, and watches them as an admin. */
import type { Agent, Quota } from '../../../lib/client/index.js';
import type { QuotaSummary } from '../../../lib/telemetry/quotas.js';
import { until } from '../../support/until.js';
import { type Bus, call, tokenFor } from '../security/secured.js';

/** Resolves once the ticket is granted, with the function that releases it. */
export function hold(agent: Agent, quota: Quota): Promise<() => void> {
  return new Promise((resolve, reject) => {
    agent.withQuota(quota, () => new Promise<void>((release) => resolve(release))).catch(reject);
  });
}

export async function untilQuota(
  bus: Bus,
  { name }: Quota,
  running: number,
  waiting: number,
): Promise<QuotaSummary> {
  const token = await tokenFor('watcher', { admin: 'read' });
  let found: QuotaSummary | undefined;
  await until(
    () => `${running} running and ${waiting} waiting in ${JSON.stringify(found)}`,
    async () => {
      const { body } = await call(bus, token, 'GET /v1/quotas');
      found = (body.quotas as QuotaSummary[] | undefined)?.find((quota) => quota.name === name);
      return found?.running === running && found.waiting === waiting;
    },
  );
  return found!;
}
