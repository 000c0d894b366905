/** The button that forks a task before one of its events, and the dialog that says what would run again. */
import { useState } from 'preact/hooks';
import { previewFork, showRepeats } from '../../../../lib/telemetry/fork-preview.js';
import type { TaskRecord } from '../../../../lib/wire/task.js';
import { generatedId } from '../../../../lib/wire/task-ids.js';
import { ask } from '../api.js';
import { linkTo, useOnce } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { ChangeButton, Dialog, Loaded } from '../parts.js';
import { pathOf, taskApi } from '../tasks.js';

interface Cut {
  readonly task: TaskRecord;
  readonly before: number;
}

function ForkDialog({ task, before, onClose }: Cut & { onClose(): void }) {
  const { change } = usePageState();
  // With one id, a second click finds the same fork.
  const [id] = useState(() => generatedId());
  const polled = useOnce((signal) => previewFork(taskApi(signal), task.address, before));
  const fork = async (): Promise<string> => {
    const path = pathOf(task.address, '/fork');
    const made = await ask<{ task: TaskRecord }>(path, { before, id }, { method: 'POST' });
    onClose();
    location.hash = linkTo('tasks', { task: made.task.address });
    return `Forked ${task.id} before event ${before}.`;
  };
  return (
    <Dialog title={`Run ${task.id} again from event ${before}?`} onClose={onClose}>
      <Loaded polled={polled}>
        {(preview) => (
          <>
            <p>
              A new task gets the earlier events, and this one stays as it is. {showRepeats(preview, before)}
            </p>
            <ul>
              {preview.repeats.map((deed) => (
                <li key={deed}>
                  <bdi>{deed}</bdi>
                </li>
              ))}
            </ul>
            <div class="tools">
              <ChangeButton class="primary last" onClick={() => change(fork)}>
                Fork the task
              </ChangeButton>
            </div>
          </>
        )}
      </Loaded>
    </Dialog>
  );
}

export function RunAgainFrom(cut: Cut) {
  const [isAsked, setAsked] = useState(false);
  return (
    <>
      <ChangeButton class="fork" onClick={() => setAsked(true)}>
        Run again from here
      </ChangeButton>
      {isAsked && <ForkDialog {...cut} onClose={() => setAsked(false)} />}
    </>
  );
}
