/** The events of one task, from its asking to its end. */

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
  type TaskEventKind,
  type TaskFailure,
  type TaskRecord,
  type Wait,
} from '../../../../lib/wire/task.js';
import { Badge, Note, Opener, Panel, type Tone } from '../parts.js';
import { type JsonEvent, MAX_TEXT, textOf } from '../task-story.js';
import type { FollowedTask } from '../tasks.js';
import { ENCRYPTED, showClock } from '../text.js';
import { QuestionText } from './question.js';
import { RunAgainFrom } from './task-fork.js';

/** UTF-16 units of a payload in the timeline. */
const PREVIEW = 2000;

const TONES: { readonly [Kind in TaskEventKind]?: Tone } = {
  begin: 'busy',
  resumed: 'busy',
  question: 'warn',
  interrupted: 'bad',
  failed: 'bad',
  done: 'good',
};

/** A fork before one of these has a result or an answer to make anew. */
const CUTS: readonly TaskEventKind[] = ['checkpoint', 'child', 'question', 'note'];

export interface ChosenEvent {
  /** The address of its task. */
  readonly address: string;
  readonly n: number;
  readonly title: string;
}

/** A fork stores its cut as the end of the copied attempt. */
function isCut({ n, origin }: JsonEvent, { forkOf }: TaskRecord): boolean {
  return origin !== undefined && n === forkOf?.before;
}

function markOf(event: JsonEvent): string {
  if (event.kind === 'begin') return `attempt ${event.attempt}`;
  if (event.usage) return 'model call';
  if (isCleanUp(event)) return 'clean-up';
  if (isWake(event)) return 'woken';
  return event.checkpoint && isTool(event.checkpoint) ? 'tool' : event.kind;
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
  event,
  isHidden,
  isWhole,
}: {
  event: JsonEvent;
  isHidden: boolean;
  isWhole?: boolean;
}) {
  const { kind, data } = event;
  if (isUnanswered(event)) return <p>Nobody has answered in time.</p>;
  if (isCleanUp(event))
    return (
      <p>
        <bdi>{showCleanUp(data as ChildLink)}</bdi>.
      </p>
    );
  if (event.usage) return <p>{showCall(event.usage)}</p>;
  if (event.checkpoint?.until !== undefined || event.checkpoint?.name.startsWith(AWAITED)) return null;
  // The last event has a panel of its own.
  if (isHidden || data === '' || kind === 'done' || kind === 'failed') return null;
  if (kind === 'interrupted' || kind === 'retry') return <Failure failure={data as TaskFailure} />;
  if (kind === 'later') return <p>Again in {showDuration((data as { ms: number }).ms)}.</p>;
  if (kind === 'suspended') return <p>It {showWaits((data as { waits: Wait[] }).waits)}.</p>;
  if (event.source) return <QuestionText event={event} />;
  if (isEncryptedValue(event)) return <Note>{ENCRYPTED}</Note>;
  const isWrapped = event.checkpoint && !isOfPromise(event.checkpoint) && !event.payload && !event.encoding;
  const { value, error } = isWrapped
    ? outcomeIn(event.checkpoint.name, data)
    : { value: data, error: undefined };
  if (error !== undefined) return <Thrown error={error} />;
  if (value === undefined) return null;
  const text = textOf({ ...event, data: value }, isWhole ? 2 : 0);
  const most = isWhole ? MAX_TEXT : PREVIEW;
  return (
    <pre>
      {event.encoding && 'base64: '}
      {text.length > most ? `${text.slice(0, most)}…` : text}
    </pre>
  );
}

export function Timeline({
  followed: { task, story, hidden },
  onEvent,
}: {
  followed: FollowedTask;
  onEvent(event: ChosenEvent): void;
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
          .filter((event) => !isBookkeeping(event) || event.n === differing)
          .map((event) => (
            <li key={event.n}>
              <time>
                {event.origin && !isCut(event, task)
                  ? 'copied'
                  : `+${showDuration(Math.max(0, event.at - task.createdAt))}`}
              </time>
              <div>
                <p>
                  {isCut(event, task) ? (
                    <Badge tone="plain">forked</Badge>
                  ) : (
                    <Badge tone={event.checkpoint?.threw ? 'bad' : (TONES[event.kind] ?? 'plain')}>
                      {markOf(event)}
                    </Badge>
                  )}{' '}
                  {event.checkpoint && !event.usage && !isCleanUp(event) && (
                    <strong>
                      <bdi>{showCheckpoint(event.checkpoint, event.from)}</bdi>{' '}
                    </strong>
                  )}
                  <bdi class="dim">{event.from}</bdi> <span class="dim">· event {event.n}</span>{' '}
                  {event.n === differing && <Badge tone="bad">differs</Badge>}
                </p>
                {event.usage ? (
                  <Opener
                    name={showCall(event.usage)}
                    onOpen={() =>
                      onEvent({
                        address: task.address,
                        n: event.n,
                        title: `Model call ${event.usage!.model}`,
                      })
                    }
                  />
                ) : event.source && (event.payload || event.source.length > PREVIEW) ? (
                  <Opener
                    name="Show this long question"
                    onOpen={() => onEvent({ address: task.address, n: event.n, title: 'Question' })}
                  />
                ) : (
                  <Detail event={event} isHidden={hidden === true || isCut(event, task)} />
                )}
                {CUTS.includes(event.kind) && <RunAgainFrom task={task} before={event.n} />}
              </div>
            </li>
          ))}
      </ol>
    </Panel>
  );
}
