/** The step from which the replay of a stopped task differs. For a model call, it shows the text that has changed. */
import { readChanges } from '../../../../lib/telemetry/prompt-changes.js';
import { showCall } from '../../../../lib/telemetry/tokens.js';
import { useOnce } from '../hooks.js';
import { Badge, Loaded, Note, Opener } from '../parts.js';
import { readStep } from '../tasks.js';
import { sourceOf, WHY } from './model-call.js';
import type { ChosenStep } from './task-timeline.js';

interface Props {
  readonly address: string;
  /** The numbers of that step, and of the task's last event. */
  readonly n: number;
  readonly end: number;
  onStep(step: ChosenStep): void;
}

export function Difference({ address, n, end, onStep }: Props) {
  const polled = useOnce(async (signal) => {
    const { step } = await readStep(address, n, signal);
    return { step, changes: step?.usage ? await readChanges(sourceOf(signal), address, step, end) : [] };
  });
  return (
    <section class="call" aria-label="Difference">
      <Loaded polled={polled}>
        {({ step, changes }) => (
          <>
            <p class="differing">
              <Badge tone="bad">differs</Badge>
              <Opener
                name={`Event ${n}${step?.usage ? `: ${showCall(step.usage)}` : ''}`}
                onOpen={() => onStep({ address, n, title: `Event ${n}` })}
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
