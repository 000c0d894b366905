/** The event from which the replay of a stopped task differs. For a model call, it shows the text that has changed. */
import { readChanges } from '../../../../lib/telemetry/prompt-changes.js';
import { showCall } from '../../../../lib/telemetry/tokens.js';
import { useOnce } from '../hooks.js';
import { Badge, Loaded, Note, Opener } from '../parts.js';
import { readEvent } from '../tasks.js';
import { sourceOf, WHY } from './model-call.js';
import type { ChosenEvent } from './task-timeline.js';

interface Props {
  readonly address: string;
  /** The numbers of that event, and of the task's last event. */
  readonly n: number;
  readonly end: number;
  onEvent(event: ChosenEvent): void;
}

export function Difference({ address, n, end, onEvent }: Props) {
  const polled = useOnce(async (signal) => {
    const { event } = await readEvent(address, n, signal);
    return { event, changes: event?.usage ? await readChanges(sourceOf(signal), address, event, end) : [] };
  });
  return (
    <section class="call" aria-label="Difference">
      <Loaded polled={polled}>
        {({ event, changes }) => (
          <>
            <p class="differing">
              <Badge tone="bad">differs</Badge>
              <Opener
                name={`Event ${n}${event?.usage ? `: ${showCall(event.usage)}` : ''}`}
                onOpen={() => onEvent({ address, n, title: `Event ${n}` })}
              />
            </p>
            {changes === 'not stored' ? (
              <Note>
                With <code>{'task.fetchWith({ keepPrompts: true })'}</code>, the text that differs shows here.
              </Note>
            ) : typeof changes === 'string' ? (
              <Note>The prompt cannot be compared. {WHY[changes]}</Note>
            ) : (
              changes.map(({ place, head, removed, added, tail }) => (
                <div key={place} class="part">
                  <bdi class="dim">{place}</bdi>
                  <pre>
                    {head}
                    <del>{removed}</del>
                    <ins>{added}</ins>
                    {tail}
                  </pre>
                </div>
              ))
            )}
          </>
        )}
      </Loaded>
    </section>
  );
}
