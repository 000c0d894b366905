/** `GET /v1/work`. See docs/openapi.yaml. */
import type { WorkPage, WorkRow } from '../../../../lib/telemetry/work.js';
import { topicOfTarget } from '../../../../lib/wire/task.js';
import { expectAnswer } from '../../admin/answers.js';
import { byUrgency } from '../../admin/work-answers.js';
import type { RouteCall } from './answer.js';
import type { HttpApi } from './api.js';
import { checkNames } from './query.js';

export async function showWork({ query, admin }: RouteCall, { context }: HttpApi): Promise<WorkPage> {
  checkNames(query, []);
  const { page, quotas } = expectAnswer(
    await context.queries.all({ op: 'work', scope: admin.scope('read') }),
    'work',
  );
  const shown = (row: WorkRow): WorkRow => ({
    ...row,
    causes: [...row.causes, ...quotas.flatMap(({ of, waiting }) => (of === row.to ? waiting : []))],
    // The error of a handler often quotes the payload.
    ...(!admin.mayRead(topicOfTarget(row.to)) && { errors: null, lastError: null }),
  });
  return { ...page, rows: page.rows.map(shown).sort(byUrgency) };
}
