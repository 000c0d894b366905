/** The page that a link opens. */
import { render } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { dropStrayClicks, GuardedButton } from '../page/clicks.js';
import { Fields, JSON_OR_TEXT } from '../page/fields.js';
import { OldDataNotice, Page, useIsOld } from '../page/old-data.js';
import { excuseOf, type Followed, type LinkEvent, textOf, useLink } from './follow.js';

const TITLES: Readonly<Record<Followed['state'], string>> = {
  connecting: 'Connecting…',
  invalid: 'This link is not valid',
  waiting: 'Waiting',
  working: 'Working',
  asking: 'Needs an answer',
  done: 'Done',
  failed: 'Failed',
  cancelled: 'Cancelled',
};

interface Outcome {
  readonly text: string;
  /** The question, if it has taken the answer. */
  readonly answered?: LinkEvent;
}

async function answer(question: LinkEvent, body: string): Promise<Outcome> {
  try {
    const response = await fetch(`${location.pathname}/answer?question=${question.n}`, {
      method: 'POST',
      headers: { 'Content-Type': JSON_OR_TEXT },
      body,
    });
    if (response.ok) return { text: `You answered: ${body}`, answered: question };
    return { text: `Your answer was refused. ${(await response.json()).message}` };
  } catch {
    return { text: 'Your answer was not confirmed. Send it again.' };
  }
}

function Content({ event }: { event: LinkEvent }) {
  return excuseOf(event) ?? <Fields json={event.source} />;
}

function Reply({ isNew, onAnswer }: { isNew: boolean; onAnswer: (body: string) => Promise<void> }) {
  const field = useRef<HTMLInputElement>(null);
  return (
    <>
      <div class="row">
        <GuardedButton class="primary" mayReplace={isNew} onClick={() => onAnswer('yes')}>
          Yes
        </GuardedButton>
        <GuardedButton mayReplace={isNew} onClick={() => onAnswer('no')}>
          No
        </GuardedButton>
      </div>
      <form class="row">
        <input ref={field} aria-label="Another answer" placeholder="Another answer" required />
        <GuardedButton type="submit" onClick={() => onAnswer(field.current!.value)}>
          Send
        </GuardedButton>
      </form>
    </>
  );
}

function SharedTask() {
  const { state, question, canAnswer, text, progress, asked, result } = useLink();
  const [outcome, setOutcome] = useState<Outcome>({ text: '' });
  /** The question that was open when the page came, or null. */
  const first = useRef(question);
  if (first.current === undefined) first.current = question;
  // A link answers once. To the person who has used it, a further question would look like a failure.
  const isUsed = outcome.answered !== undefined;
  const open = asked?.n === question && !isUsed ? asked : undefined;
  const title = useIsOld() ? 'No connection' : isUsed && state === 'asking' ? 'Waiting' : TITLES[state];
  useEffect(() => {
    document.title = title;
  }, [title]);
  // The question stands above the text, which the reader may have followed far down.
  useEffect(() => {
    if (open) scrollTo(0, 0);
  }, [open?.n]);
  return (
    <main>
      <small>Shared task</small>
      <h1 aria-live="polite">{title}</h1>
      {state === 'invalid' && <p>It may have expired or been withdrawn. Ask its sender for a new one.</p>}
      {progress && <p class="note">{textOf(progress)}</p>}
      {open && (
        <section key={open.n} aria-label="Question">
          <Content event={open} />
          {canAnswer ? (
            <Reply
              isNew={open.n !== first.current}
              onAnswer={(body) => answer(open, body).then(setOutcome)}
            />
          ) : (
            <small>This link cannot answer this question.</small>
          )}
        </section>
      )}
      {outcome.answered && (
        <section aria-label="Answered question">
          <Content event={outcome.answered} />
        </section>
      )}
      <p role="status">{outcome.text}</p>
      {result && textOf(result) !== text && textOf(result) !== '' && (
        <section aria-label="Result">
          {typeof result.data === 'string' ? <p>{textOf(result)}</p> : <Content event={result} />}
        </section>
      )}
      <p>{text}</p>
    </main>
  );
}

dropStrayClicks();
render(
  <Page>
    <OldDataNotice />
    <SharedTask />
  </Page>,
  document.body.appendChild(document.createElement('div')),
);
