/** The steps of one task, from its asking to its end. */

import type { ComponentChildren } from 'preact';
import {
  isBookkeeping,
  isOfPromise,
  isTool,
  isWake,
  showCheckpoint,
  showCleanUp,
} from '../../../../lib/telemetry/checkpoint-labels.js';
import { counted, showDuration } from '../../../../lib/telemetry/format.js';
import { isEncryptedValue } from '../../../../lib/telemetry/model-call-reader.js';
import { outcomeIn } from '../../../../lib/telemetry/stored-values.js';
import { showThrown } from '../../../../lib/telemetry/thrown.js';
import { showCall } from '../../../../lib/telemetry/tokens.js';
import { showWaits } from '../../../../lib/telemetry/waits.js';
import { AWAITED } from '../../../../lib/wire/checkpoint-names.js';
import { eventOfStop } from '../../../../lib/wire/stops.js';
import {
  type ChildLink,
  isCleanUp,
  isUnanswered,
  type StepKind,
  type TaskFailure,
  type TaskRecord,
  type Wait,
} from '../../../../lib/wire/task.js';
import { Badge, Note, Opener, Panel, type Tone } from '../parts.js';
import { type JsonStep, MAX_TEXT, textOf } from '../task-story.js';
import type { FollowedTask } from '../tasks.js';
import { ENCRYPTED, showClock } from '../text.js';
import { QuestionText } from './question.js';
import { RunAgainFrom } from './task-fork.js';

/** UTF-16 units of a payload in the timeline. */
const PREVIEW = 2000;

const TONES: { readonly [Kind in StepKind]?: Tone } = {
  begin: 'busy',
  resumed: 'busy',
  question: 'warn',
  interrupted: 'bad',
  failed: 'bad',
  done: 'good',
};

/** A fork before one of these has a result or an answer to make anew. */
const CUTS: readonly StepKind[] = ['checkpoint', 'child', 'question', 'note'];

export interface ChosenStep {
  /** The address of its task. */
  readonly address: string;
  readonly n: number;
  readonly title: string;
}

/** A fork stores its cut as the end of the copied attempt. */
function isCut({ n, origin }: JsonStep, { forkOf }: TaskRecord): boolean {
  return origin !== undefined && n === forkOf?.before;
}

function markOf(step: JsonStep): string {
  if (step.kind === 'begin') return `attempt ${step.attempt}`;
  if (step.usage) return 'model call';
  if (isCleanUp(step)) return 'clean-up';
  if (isWake(step)) return 'woken';
  return step.checkpoint && isTool(step.checkpoint) ? 'tool' : step.kind;
}

function Thrown({ error }: { error: unknown }) {
  const { message, stack } = showThrown(error);
  return (
    <>
      <p class="bad">{message.slice(0, PREVIEW)}</p>
      {stack && <pre>{stack.slice(0, MAX_TEXT)}</pre>}
    </>
  );
}

/** `children` stand between the message and the stack. */
export function Failure({ failure, children }: { failure: TaskFailure; children?: ComponentChildren }) {
  const { cause, message, stack } = failure;
  return (
    <>
      <p>
        <strong class="bad">{cause}</strong> {message}
      </p>
      {children}
      {stack && <pre>{stack}</pre>}
    </>
  );
}

export function Detail({
  step,
  isHidden,
  isWhole,
}: {
  step: JsonStep;
  isHidden: boolean;
  isWhole?: boolean;
}) {
  const { kind, data } = step;
  if (isUnanswered(step)) return <p>Nobody has answered in time.</p>;
  if (isCleanUp(step))
    return (
      <p>
        <bdi>{showCleanUp(data as ChildLink)}</bdi>.
      </p>
    );
  if (step.usage) return <p>{showCall(step.usage)}</p>;
  if (step.checkpoint?.until !== undefined || step.checkpoint?.name.startsWith(AWAITED)) return null;
  // The last step has a panel of its own.
  if (isHidden || data === '' || kind === 'done' || kind === 'failed') return null;
  if (kind === 'interrupted' || kind === 'retry') return <Failure failure={data as TaskFailure} />;
  if (kind === 'later') return <p>Again in {showDuration((data as { ms: number }).ms)}.</p>;
  if (kind === 'suspended') return <p>It {showWaits((data as { waits: Wait[] }).waits)}.</p>;
  if (step.source) return <QuestionText step={step} />;
  if (isEncryptedValue(step)) return <Note>{ENCRYPTED}</Note>;
  const isWrapped = step.checkpoint && !isOfPromise(step.checkpoint) && !step.payload && !step.encoding;
  const { value, error } = isWrapped
    ? outcomeIn(step.checkpoint.name, data)
    : { value: data, error: undefined };
  if (error !== undefined) return <Thrown error={error} />;
  if (value === undefined) return null;
  const text = textOf({ ...step, data: value }, isWhole ? 2 : 0);
  const most = isWhole ? MAX_TEXT : PREVIEW;
  return (
    <pre>
      {step.encoding && 'base64: '}
      {text.length > most ? `${text.slice(0, most)}…` : text}
    </pre>
  );
}

export function Timeline({
  followed: { task, story, hidden },
  onStep,
}: {
  followed: FollowedTask;
  onStep(step: ChosenStep): void;
}) {
  const differing = eventOfStop(task.error);
  return (
    <Panel title="Timeline">
      {story.leftOut > 0 && <Note>The timeline leaves out {counted(story.leftOut, 'earlier event')}.</Note>}
      <ol class="timeline steps">
        <li>
          <time>{showClock(task.createdAt)}</time>
          <div>
            <p>
              <Badge tone="plain">asked</Badge> <bdi class="dim">{task.asker}</bdi>
            </p>
          </div>
        </li>
        {story.timeline
          .filter((step) => !isBookkeeping(step) || step.n === differing)
          .map((step) => (
            <li key={step.n}>
              <time>
                {step.origin && !isCut(step, task)
                  ? 'copied'
                  : `+${showDuration(Math.max(0, step.at - task.createdAt))}`}
              </time>
              <div>
                <p>
                  {isCut(step, task) ? (
                    <Badge tone="plain">forked</Badge>
                  ) : (
                    <Badge tone={step.checkpoint?.threw ? 'bad' : (TONES[step.kind] ?? 'plain')}>
                      {markOf(step)}
                    </Badge>
                  )}{' '}
                  {step.checkpoint && !step.usage && !isCleanUp(step) && (
                    <strong>
                      <bdi>{showCheckpoint(step.checkpoint, step.from)}</bdi>{' '}
                    </strong>
                  )}
                  <bdi class="dim">{step.from}</bdi> <span class="dim">· event {step.n}</span>{' '}
                  {step.n === differing && <Badge tone="bad">differs</Badge>}
                </p>
                {step.usage ? (
                  <Opener
                    name={showCall(step.usage)}
                    onOpen={() =>
                      onStep({ address: task.address, n: step.n, title: `Model call ${step.usage!.model}` })
                    }
                  />
                ) : step.source && (step.payload || step.source.length > PREVIEW) ? (
                  <Opener
                    name="Show this long question"
                    onOpen={() => onStep({ address: task.address, n: step.n, title: 'Question' })}
                  />
                ) : (
                  <Detail step={step} isHidden={hidden === true || isCut(step, task)} />
                )}
                {CUTS.includes(step.kind) && <RunAgainFrom task={task} before={step.n} />}
              </div>
            </li>
          ))}
      </ol>
    </Panel>
  );
}
