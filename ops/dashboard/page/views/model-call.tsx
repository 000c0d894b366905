/** The answer of one model call, and its prompt. */
import { counted, exactly, showBytes } from '../../../../lib/telemetry/format.js';
import {
  type Absence,
  type Answer,
  type CallSource,
  MAX_SHOWN_ANSWER,
  type Prompt,
  readAnswer,
  readPrompt,
} from '../../../../lib/telemetry/model-call-reader.js';
import type { Part } from '../../../../lib/telemetry/model-messages.js';
import { download } from '../api.js';
import { useOnce } from '../hooks.js';
import { Badge, Loaded, Note } from '../parts.js';
import type { JsonEvent } from '../task-story.js';
import { taskApi } from '../tasks.js';
import { ENCRYPTED } from '../text.js';

/** UTF-16 units of one part, the parts of one message, and the messages of a prompt. */
const MAX_TEXT = 50_000;
const MAX_PARTS = 100;
const MAX_MESSAGES = 100;

export const WHY: Readonly<Record<Exclude<Absence, 'not stored'>, string>> = {
  hidden: 'It is hidden, because your token may not read the payloads of this task.',
  encrypted: ENCRYPTED,
  'too large': 'It is too large for this page.',
  damaged: 'It is stored in a form that this page cannot read.',
};

export const sourceOf = (signal: AbortSignal): CallSource => ({
  api: taskApi(signal),
  download: (address) => download(address, signal),
});

function cut(text: string): string {
  const rest = text.length - MAX_TEXT;
  return rest > 0 ? `${text.slice(0, MAX_TEXT)}… (${counted(rest, 'more character')})` : text;
}

function Parts({ parts }: { parts: readonly Part[] }) {
  return (
    <>
      {parts.slice(0, MAX_PARTS).map(({ kind, name, text }, i) => (
        <div key={i} class="part">
          {kind !== 'text' && (
            <p>
              <Badge tone={kind === 'tool call' ? 'busy' : 'plain'}>{kind}</Badge> <bdi>{name}</bdi>
            </p>
          )}
          {kind === 'text' || kind === 'thinking' ? <p class="prose">{cut(text)}</p> : <pre>{cut(text)}</pre>}
        </div>
      ))}
      {parts.length > MAX_PARTS && <Note>{exactly(parts.length - MAX_PARTS)} more parts are left out.</Note>}
    </>
  );
}

function AnswerText({ value }: { value: Answer | Absence }) {
  if (value === 'not stored')
    return (
      <Note>
        Only its tokens were counted. A durable handler stores the answers that it gets through{' '}
        <code>task.fetch</code>.
      </Note>
    );
  if (typeof value === 'string') return <Note>{WHY[value]}</Note>;
  return (
    <>
      <Parts parts={value.parts} />
      {value.isCut && <Note>This comes from the first {showBytes(MAX_SHOWN_ANSWER)} of the answer.</Note>}
    </>
  );
}

function PromptText({ value }: { value: Prompt | Absence }) {
  if (value === 'not stored')
    return (
      <Note>
        It was not stored. <code>{'task.fetchWith({ keepPrompts: true })'}</code> stores it.
      </Note>
    );
  if (typeof value === 'string') return <Note>{WHY[value]}</Note>;
  const { messages, settings } = value;
  const leftOut = messages.length - MAX_MESSAGES;
  return (
    <>
      {leftOut > 0 && <Note>This leaves out {counted(leftOut, 'message')} after the first.</Note>}
      <ol class="messages">
        {messages
          .filter((_, i) => i === 0 || i > leftOut)
          .map(({ role, parts }, i) => (
            <li key={i}>
              <bdi class="dim">{role}</bdi>
              <div>
                <Parts parts={parts} />
              </div>
            </li>
          ))}
      </ol>
      <details>
        <summary>Tools and settings</summary>
        <pre>{cut(settings)}</pre>
      </details>
    </>
  );
}

export function ModelCall({ address, event }: { address: string; event: JsonEvent }) {
  const answer = useOnce(async (signal) => ({ value: await readAnswer(sourceOf(signal), event) }));
  const prompt = useOnce(async (signal) => ({ value: await readPrompt(sourceOf(signal), address, event) }));
  return (
    <>
      <section class="call" aria-label="Answer">
        <h3>Answer</h3>
        <Loaded polled={answer}>{({ value }) => <AnswerText value={value} />}</Loaded>
      </section>
      <section class="call" aria-label="Prompt">
        <h3>Prompt</h3>
        <Loaded polled={prompt}>{({ value }) => <PromptText value={value} />}</Loaded>
      </section>
    </>
  );
}
