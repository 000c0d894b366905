/** One step of a task in a dialog: a model call, a tool, a checkpoint or a question. */
import { topicOfTarget } from '../../../../lib/wire/task.js';
import { useOnce } from '../hooks.js';
import { Dialog, Loaded, Note } from '../parts.js';
import { readStep } from '../tasks.js';
import { HiddenPayload } from '../tokens.js';
import { ModelCall } from './model-call.js';
import { RunAgainFrom } from './task-fork.js';
import { type ChosenStep, Detail } from './task-timeline.js';

export function StepDialog({ address, n, title, onClose }: ChosenStep & { onClose(): void }) {
  const polled = useOnce((signal) => readStep(address, n, signal));
  return (
    <Dialog title={title} class="large" onClose={onClose}>
      <Loaded polled={polled}>
        {({ task, step, hidden }) =>
          step === undefined ? (
            <Note>The broker no longer has this event.</Note>
          ) : (
            <>
              <Detail step={step} isHidden={hidden === true} isWhole />
              {hidden ? (
                <HiddenPayload topic={topicOfTarget(task.to)} />
              ) : (
                step.usage && <ModelCall address={address} step={step} />
              )}
              <div class="tools">
                <RunAgainFrom task={task} before={n} />
              </div>
            </>
          )
        }
      </Loaded>
    </Dialog>
  );
}
