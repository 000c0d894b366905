/** The shapes of the queries for the summary of all tasks, and for the reasons why some tasks wait. */
import type { ErrorGroup, WorkPage, WorkRow } from '../../../../lib/telemetry/work.js';
import { TASK_STATES } from '../../../../lib/wire/task.js';
import { type Checked, count, flag, list, object, oneOf, orNothing, orNull, shape, text } from '../shape.js';
import { missing } from './rights.js';
import { waiting } from './tasks.js';

const counts = object(Object.fromEntries(TASK_STATES.map((state) => [state, count])));
/** `of` is the address of a task, or in `quotas` the name of a mailbox. */
const waitOf = object({ of: text, waiting });
export type WaitOf = Checked<typeof waitOf>;
const row = shape<WorkRow>({
  to: text,
  counts,
  recent: orNull(object({ median: count, p95: count, tokens: Number.isFinite })),
  causes: list(waiting),
  failing: orNull(object({ failed: count, of: count })),
  lastError: orNull(text),
  errors: list(shape<ErrorGroup>({ filter: text, example: text, count })),
});

export const waits = object({
  tasks: list(
    object({
      address: text,
      state: oneOf(...TASK_STATES),
      worker: orNull(text),
      /** It has a named budget or a tenant's limit, so its home may hold it up while a worker has it. */
      mayWaitAtHome: orNothing(flag),
    }),
  ),
});

/** A quota and a mailbox have different homes, so `quotas` joins the rows only when all have answered. */
export const summaryAnswer = object({
  page: shape<WorkPage>({ rows: list(row), omitted: count, totals: counts, missing }),
  quotas: list(waitOf),
});
export const waitsAnswer = object({ waits: list(waitOf) });
