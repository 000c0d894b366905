/** Validates another node's queries and answers of control/work-query.ts. */
import type { ErrorGroup, WorkPage, WorkRow } from '../../lib/telemetry/work.js';
import { TASK_STATES } from '../../lib/wire/task.js';
import type { WaitOf } from '../control/work-query.js';
import { type Check, count, list, orNull, shape, text } from './shape.js';
import { waiting } from './task-checks.js';

const counts = shape(Object.fromEntries(TASK_STATES.map((state) => [state, count])));
const waits = list(shape<WaitOf>({ of: text, waiting }));
const row = shape<WorkRow>({
  to: text,
  counts,
  recent: orNull(shape({ median: count, p95: count, tokens: Number.isFinite })),
  causes: list(waiting),
  failing: orNull(shape({ failed: count, of: count })),
  lastError: orNull(text),
  errors: list(shape<ErrorGroup>({ filter: text, example: text, count })),
});

export const workQueries = (scope: Check) => ({
  work: shape({ scope }),
  'task-waits': shape({ tasks: list(shape({ address: text, state: text, worker: orNull(text) })) }),
});
export const WORK_REPLIES = {
  work: shape({
    page: shape<WorkPage>({ rows: list(row), omitted: count, totals: counts, missing: list(text) }),
    quotas: waits,
  }),
  'task-waits': shape({ waits }),
};
