/** `GET /v1/quotas`. A quota belongs to no topic, so the route needs an admin of the whole bus. */
import { insideOf } from '../../../../lib/security/admin-rights.js';
import type { QuotaPage, QuotaWaiter } from '../../../../lib/telemetry/quotas.js';
import { mailboxOfTask, topicOfTarget } from '../../../../lib/wire/task.js';
import { expectAnswer } from '../../admin/answers.js';
import type { RouteCall } from './answer.js';
import type { HttpApi } from './api.js';
import { checkNames } from './query.js';

export async function listQuotas({ query, admin }: RouteCall, { context }: HttpApi): Promise<QuotaPage> {
  checkNames(query, []);
  const { page } = expectAnswer(await context.queries.all({ op: 'quotas' }), 'quotas');
  // Even such an admin may be denied some topics, and so their tasks.
  const isInside = insideOf(admin.scope('read'));
  const shown = (waiter: QuotaWaiter): QuotaWaiter => {
    const mailbox = mailboxOfTask(waiter.task ?? '');
    return mailbox !== null && isInside(topicOfTarget(mailbox)) ? waiter : { ...waiter, task: null };
  };
  return { ...page, quotas: page.quotas.map((quota) => ({ ...quota, waiters: quota.waiters.map(shown) })) };
}
