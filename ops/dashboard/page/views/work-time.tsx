/** How long the latest attempt of a task has worked. Its record lacks the waits, so they are read from its events. */
import { useState } from 'preact/hooks';
import { Semaphore } from '../../../../lib/queues/semaphore.js';
import { showDuration } from '../../../../lib/telemetry/format.js';
import { withSleeps } from '../../../../lib/telemetry/sleeps.js';
import type { TaskEvent, TaskRecord } from '../../../../lib/wire/task.js';
import { workTimeOf } from '../../../../shards/tasks/index/work-clock.js';
import { ask, brokerTime } from '../api.js';
import { useRepeat } from '../hooks.js';
import { pathOf } from '../tasks.js';

/** Milliseconds. */
const RETRY = 3000;
/** `workTimeOf` knows only attempts that end with `done`. */
const OTHER_ENDS = ['interrupted', 'later', 'failed', 'cancelled'];
const KINDS = 'begin,suspended,resumed,question,answer,interrupted,later,checkpoint,usage';

/** A browser has six connections to a host, and a page of tasks must leave some for the user's clicks. */
const reads = new Semaphore(2);

interface Read {
  readonly steps: readonly Pick<TaskEvent, 'kind' | 'at' | 'from' | 'checkpoint' | 'usage'>[];
  readonly after: number;
}

export function WorkTime({ task }: { task: TaskRecord }) {
  const { address, createdAt, startedAt, endedAt } = task;
  const [{ steps, after }, setRead] = useState<Read>({ steps: [], after: 0 });
  const [hasFailed, setFailed] = useState(false);
  // Events come in pages, and a time from only the first of them would be wrong.
  const [wanted] = useState(task.steps);
  // A task that has only begun and ended cannot have waited, and costs no request.
  const isBehind = task.steps > Math.max(after, endedAt === null ? 1 : 2);
  useRepeat(
    async (signal) => {
      const query = { createdAt, after, only: KINDS };
      const page = await reads
        .run(() => ask<Read>(pathOf(address, '/steps'), query, { signal }))
        .catch(() => null);
      if (signal.aborted) return 0;
      setFailed(page === null);
      const added = page?.steps.map(({ kind, at, from, checkpoint, usage }) => ({
        kind: OTHER_ENDS.includes(kind) ? 'done' : kind,
        at,
        from,
        checkpoint,
        usage,
      }));
      if (page) setRead({ steps: [...steps, ...added!], after: page.after });
      return RETRY;
    },
    [after],
    isBehind,
  );
  if (isBehind && (hasFailed || after < wanted || after === 0)) return hasFailed ? '?' : '…';
  const at = Math.max(endedAt ?? brokerTime(), steps.at(-1)?.at ?? 0, startedAt!);
  const worked = workTimeOf([...withSleeps(steps, at), { kind: 'done', at }], startedAt!);
  // The broker's clock is known only to a second.
  return task.state === 'working' && worked < 10_000
    ? `${Math.round(worked / 1000)} s`
    : showDuration(worked);
}
