/** The title of a task's page, with the buttons that change the task. */
import { useId, useState } from 'preact/hooks';
import { showWaiting } from '../../../../lib/telemetry/waits.js';
import { isStopped } from '../../../../lib/wire/stops.js';
import { hasEnded, splitTarget, type TaskRecord } from '../../../../lib/wire/task.js';
import { ask, brokerTime } from '../api.js';
import { linkToList } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { ChangeButton, Dialog } from '../parts.js';
import { StateBadge } from '../task-links.js';
import { type FollowedTask, pathOf } from '../tasks.js';
import { Causes } from './task-causes.js';
import { RunAgain } from './task-retry.js';

async function cancel({ address, id }: TaskRecord): Promise<string> {
  const { task } = await ask<{ task: TaskRecord }>(pathOf(address, '/cancel'), {}, { method: 'POST' });
  return task.state === 'cancelled' ? `Cancelled ${id}.` : `${id} had already ended as ${task.state}.`;
}

/** What skipping the wait would do. Null unless the task is suspended in a sleep, or in a wait with a timeout. */
function effectOfWake({ suspended }: TaskRecord): { hint: string; warning: string } | null {
  if (!suspended?.until || suspended.until <= brokerTime()) return null;
  if (suspended.for.includes('time'))
    return {
      hint: 'If you skip, the sleep ends.',
      warning: 'Its earliest sleep ends now, and the task goes on.',
    };
  if (
    !suspended.for.includes('answer') &&
    suspended.for.some((kind) => kind === 'promise' || kind === 'note')
  )
    return {
      hint: 'If you skip, the wait times out.',
      warning: 'Its earliest wait times out now, and the task goes on without what it has waited for.',
    };
  return suspended.for.includes('answer')
    ? {
        hint: 'If you skip, the question times out unanswered.',
        warning: 'Its question times out now, and the task goes on without an answer.',
      }
    : null;
}

async function wake({ address, id, suspended }: TaskRecord): Promise<string> {
  // The page may be behind, and the broker would skip whichever wait is on.
  const { task } = await ask<{ task: TaskRecord }>(pathOf(address));
  if (task.suspended?.until !== suspended!.until)
    throw new Error(`That wait of ${id} has already ended, so nothing was skipped.`);
  // With this id, two operators skip one wait.
  await ask(pathOf(address, '/wake'), { id: `wake-${task.steps}` }, { method: 'POST' });
  return `Skipped the wait of ${id}.`;
}

export function TaskHead({ followed }: { followed: FollowedTask }) {
  const { task, story } = followed;
  const { change, may } = usePageState();
  const hint = useId();
  const [asked, setAsked] = useState<'cancel' | number | null>(null);
  const close = (): void => setAsked(null);
  const effect = effectOfWake(task);
  // The dialog belongs to one wait, which the time of its end names. It must not skip the next one.
  const until = effect && task.suspended!.until;
  const isWaking = asked !== null && asked === until;
  const about = [splitTarget(task.to).name, task.tenant, showWaiting(task, brokerTime())].filter(Boolean);
  return (
    <section class="task-head" aria-label={`Task ${task.id}`}>
      <div>
        <a href={linkToList('tasks')}>All tasks</a>
        <h2>
          <bdi>{task.id}</bdi> <StateBadge state={task.state} />
        </h2>
        <p class="dim">{about.join(' · ')}</p>
        {!task.error && <Causes task={task} />}
      </div>
      <div class="tools">
        {effect && may.changeTopics && (
          <>
            <span id={hint} class="dim">
              {effect.hint}
            </span>
            <ChangeButton describedBy={hint} onClick={() => setAsked(until)}>
              Skip the wait
            </ChangeButton>
          </>
        )}
        {!task.error && <RunAgain followed={followed} />}
        {(!hasEnded(task.state) || isStopped(task)) && (
          <ChangeButton class="danger" onClick={() => setAsked('cancel')}>
            Cancel
          </ChangeButton>
        )}
      </div>
      {isWaking && (
        <Dialog title={`Skip the wait of ${task.id}?`} onClose={close}>
          <p>{effect?.warning} This has no undo.</p>
          <div class="tools">
            <ChangeButton class="primary last" onClick={() => change(() => wake(task)).then(close)}>
              Skip it
            </ChangeButton>
          </div>
        </Dialog>
      )}
      {asked === 'cancel' && (
        <Dialog title={`Cancel the task ${task.id}?`} onClose={close}>
          <p>
            Its subtasks are cancelled too, and all clean-ups are submitted.{' '}
            {story.hasCleanUp
              ? 'It has a clean-up, so you can run it again only from the start, which repeats every step.'
              : 'You can run it again later.'}
          </p>
          <div class="tools">
            <ChangeButton class="primary danger last" onClick={() => change(() => cancel(task)).then(close)}>
              Cancel the task
            </ChangeButton>
          </div>
        </Dialog>
      )}
    </section>
  );
}
