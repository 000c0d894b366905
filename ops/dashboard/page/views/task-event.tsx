/** One event of a task in a dialog: a model call, a tool, a checkpoint or a question. */
import { topicOfTarget } from '../../../../lib/wire/task.js';
import { useOnce } from '../hooks.js';
import { Dialog, Loaded, Note } from '../parts.js';
import { readEvent } from '../tasks.js';
import { HiddenPayload } from '../tokens.js';
import { ModelCall } from './model-call.js';
import { RunAgainFrom } from './task-fork.js';
import { type ChosenEvent, Detail } from './task-timeline.js';

export function EventDialog({ address, n, title, onClose }: ChosenEvent & { onClose(): void }) {
  const polled = useOnce((signal) => readEvent(address, n, signal));
  return (
    <Dialog title={title} class="large" onClose={onClose}>
      <Loaded polled={polled}>
        {({ task, event, hidden }) =>
          event === undefined ? (
            <Note>The broker no longer has this event.</Note>
          ) : (
            <>
              <Detail event={event} isHidden={hidden === true} isWhole />
              {hidden ? (
                <HiddenPayload topic={topicOfTarget(task.to)} />
              ) : (
                event.usage && <ModelCall address={address} event={event} />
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
