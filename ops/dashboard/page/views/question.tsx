/** The open question of a task, with the form for its answer. */
import { useRef, useState } from 'preact/hooks';
import { isEncryptedValue } from '../../../../lib/telemetry/model-call-reader.js';
import type { TaskRecord } from '../../../../lib/wire/task.js';
import { ask, download } from '../api.js';
import { Fields, JSON_OR_TEXT } from '../fields.js';
import { useOnce } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { ChangeButton, Choice, Loaded, Note, Panel } from '../parts.js';
import { CONTENT_TYPES } from '../send.js';
import { type JsonEvent, textOf } from '../task-story.js';
import { type FollowedTask, pathOf } from '../tasks.js';
import { ENCRYPTED } from '../text.js';

/** Bytes. Laying out a longer text would freeze the page. */
const MAX_SIZE = 1024 * 1024;

function Downloaded({ address, encoding }: NonNullable<JsonEvent['payload']>) {
  const polled = useOnce(async (signal) => {
    const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(
      await download(address, signal),
    );
    // The broker does not check a large payload.
    if (encoding === 'json') JSON.parse(text);
    return { json: encoding === 'json' ? text : JSON.stringify(text) };
  });
  return <Loaded polled={polled}>{({ json }) => <Fields json={json} />}</Loaded>;
}

export function QuestionText({ event }: { event: JsonEvent }) {
  const { payload, source, data } = event;
  if (source === undefined && payload === undefined)
    return (
      <Note>
        {data === '' ? (
          'It is empty.'
        ) : (
          <>
            It is not text. Its base64 is <code>{textOf(event)}</code>.
          </>
        )}
      </Note>
    );
  if (payload === undefined) return <Fields json={source!} />;
  if (payload.size <= MAX_SIZE && ['json', 'text'].includes(payload.encoding))
    return <Downloaded {...payload} />;
  return (
    <p class="problem mild">
      {textOf(event)} The dashboard cannot show it. Read it with <code>flowbus task show</code> before you
      answer.
    </p>
  );
}

function AnswerForm({ task, question, isNew }: { task: TaskRecord; question: number; isNew: boolean }) {
  const { change } = usePageState();
  const field = useRef<HTMLTextAreaElement>(null);
  const [format, setFormat] = useState('');
  const answer = async (): Promise<string> => {
    const headers = { 'Content-Type': CONTENT_TYPES[format] ?? JSON_OR_TEXT };
    const request = { method: 'POST', headers, body: field.current!.value };
    // With its number, a late answer cannot reach the next question.
    await ask(pathOf(task.address, '/answer'), { question }, request);
    return `Answered ${task.id}.`;
  };
  return (
    <form>
      <label>
        Your answer
        <textarea ref={field} rows={2} required />
      </label>
      <div class="tools">
        <Choice
          label="Format"
          value={format}
          onChange={setFormat}
          options={Object.keys(CONTENT_TYPES)}
          none="{…} and […] as JSON"
        />
        <ChangeButton type="submit" class="primary last" mayReplace={isNew} onClick={() => change(answer)}>
          Answer
        </ChangeButton>
      </div>
    </form>
  );
}

/** Nobody may approve what they cannot read, so such a question has no form. */
export function OpenQuestion({ followed: { task, story, hidden } }: { followed: FollowedTask }) {
  const { may } = usePageState();
  const [first] = useState(task.question);
  const event = story.question;
  if (event?.n !== task.question) return null;
  const excuse = hidden ? 'It is hidden from your token.' : isEncryptedValue(event) && ENCRYPTED;
  return (
    <Panel key={event.n} title="Question">
      <div class="inside">
        {excuse ? <Note>{excuse} So you cannot answer it here.</Note> : <QuestionText event={event} />}
        {!excuse && may.changeTopics && (
          <AnswerForm task={task} question={event.n} isNew={event.n !== first} />
        )}
      </div>
    </Panel>
  );
}
