import { useState } from 'preact/hooks';
import type { Attempt } from '../../../../lib/dead-letter.js';
import { LETTER_KINDS, type LetterSummary } from '../../../../lib/dead-letter.js';
import { counted, showBytes } from '../../../../lib/telemetry/format.js';
import { useFilter, usePoll, useSettled } from '../hooks.js';
import {
  type Change,
  changeLetters,
  describeSelection,
  findLetters,
  type Letter,
  readLetter,
  type Selection,
} from '../letters.js';
import { usePageState } from '../page-state.js';
import { ChangeButton, Choice, Dialog, Facts, Lines, Loaded, Note, Opener, Panel, Search } from '../parts.js';
import { type Column, numberColumn, Table, textColumn } from '../table.js';
import { showAge } from '../text.js';
import { HiddenPayload } from '../tokens.js';

const INTERVAL = 5000;
/** A letter never changes. Asking again only notices that it has gone. */
const DETAIL_INTERVAL = 30_000;
const ROWS = 100;

interface Plan {
  readonly change: Change;
  readonly selection: Selection;
}

function Confirmation({ plan: { change, selection }, onClose }: { plan: Plan; onClose: () => void }) {
  const page = usePageState();
  const isPurge = change === 'purge';
  const verb = isPurge ? 'Purge' : 'Replay';
  return (
    <Dialog title={`${verb} ${describeSelection(selection)}?`} onClose={onClose}>
      <p>
        {isPurge ? 'A purged letter is gone for good.' : 'A replayed letter returns to its mailbox.'}
        {'filter' in selection && ' This includes matching letters that the page does not list.'}
      </p>
      <div class="tools">
        <ChangeButton
          class={isPurge ? 'primary danger last' : 'primary last'}
          onClick={() => page.change(() => changeLetters(change, selection)).then(onClose)}
        >
          {verb}
        </ChangeButton>
      </div>
    </Dialog>
  );
}

const ATTEMPT_COLUMNS: readonly Column<Attempt>[] = [
  { title: 'Failed', cell: ({ at }) => `${showAge(at)} ago` },
  { title: 'Consumer', cell: ({ consumer }) => consumer },
  {
    title: 'How',
    class: 'wide wrap',
    cell: ({ outcome, reason }) => (reason ? `${outcome}: ${reason}` : outcome),
  },
];

function LetterPayload({ letter: { hidden, topic, id, payload, error, data } }: { letter: Letter }) {
  if (hidden) return <HiddenPayload topic={topic} />;
  if (error !== undefined) return <Note>The payload cannot be read ({error}).</Note>;
  if (payload === undefined)
    return <pre>{typeof data === 'string' ? data : JSON.stringify(data, null, 2)}</pre>;
  return (
    <Note>
      The payload is too large to show. <code>flowbus dlq show {id}</code> says where to fetch it.
    </Note>
  );
}

function LetterFacts({ letter }: { letter: Letter }) {
  const { attempts, lives } = letter;
  const facts = {
    Topic: letter.topic,
    Mailbox: letter.mailbox,
    From: letter.from,
    Kind: letter.kind,
    Died: new Date(letter.diedAt).toLocaleString(),
    Size: showBytes(letter.size),
    Key: letter.key,
    Headers:
      Object.entries(letter.headers)
        .map((header) => header.join(': '))
        .join(', ') || null,
    Replayed: lives.length > 0 ? counted(lives.length, 'time') : null,
    Advice: letter.advice,
  };
  return (
    <>
      <Facts facts={facts} />
      <LetterPayload letter={letter} />
      {letter.encoding && <Note>The payload is not text. This is its base64.</Note>}
      {letter.stack && (
        <>
          <Note>The stack of the last error:</Note>
          <pre>{letter.stack}</pre>
        </>
      )}
      <Table
        columns={ATTEMPT_COLUMNS}
        rows={attempts}
        keyOf={(one) => attempts.indexOf(one)}
        empty="No consumer has failed at it."
      />
    </>
  );
}

function LetterDialog({
  id,
  onPlan,
  onClose,
}: {
  id: string;
  onPlan: (plan: Plan) => void;
  onClose: () => void;
}) {
  const { change } = usePageState();
  const polled = usePoll((signal) => readLetter(id, signal), DETAIL_INTERVAL);
  const selection = { ids: [id] };
  return (
    <Dialog title={`Dead letter ${id}`} onClose={onClose}>
      <Loaded polled={polled}>{(letter) => <LetterFacts letter={letter} />}</Loaded>
      <div class="tools">
        <ChangeButton
          class="primary"
          onClick={() => change(() => changeLetters('replay', selection)).then(onClose)}
        >
          Replay
        </ChangeButton>
        <ChangeButton
          class="danger"
          onClick={() => {
            onClose();
            onPlan({ change: 'purge', selection });
          }}
        >
          Purge
        </ChangeButton>
      </div>
    </Dialog>
  );
}

function columnsOf(open: (id: string) => void): Column<LetterSummary>[] {
  return [
    {
      title: 'Topic',
      class: 'name',
      cell: ({ id, topic }) => <Opener name={topic} onOpen={() => open(id)} />,
      byText: ({ topic }) => topic,
    },
    { title: 'Died', class: 'dim', cell: ({ diedAt }) => `${showAge(diedAt)} ago` },
    textColumn('Mailbox', 'below', ({ mailbox }) => mailbox),
    textColumn('Kind', 'minor', ({ kind }) => kind),
    {
      title: 'Reason',
      class: 'wide reason below',
      cell: ({ hidden, reason }) => (hidden ? <span class="dim">hidden</span> : <Lines text={reason} />),
    },
    numberColumn('Failures', 'minor', ({ failures }) => failures, String),
  ];
}

export function DeadLetters() {
  const { changes } = usePageState();
  const [text, setText] = useFilter('search');
  const [topic, setTopic] = useFilter('topic');
  const [mailbox, setMailbox] = useFilter('mailbox');
  const [kind, setKind] = useFilter('kind');
  const [wanted, setWanted] = useState(ROWS);
  const [opened, open] = useState<string | null>(null);
  const [plan, setPlan] = useState<Plan | null>(null);
  const filter = { topic: useSettled(topic), mailbox: useSettled(mailbox), kind };
  const search = useSettled(text);
  const inputs = [search, ...Object.values(filter)];
  const polled = usePoll(
    async (signal) => ({ ...(await findLetters(filter, search, wanted, signal)), inputs }),
    INTERVAL,
    [...inputs, wanted, changes],
  );
  // The previous list stays on screen until the next has come. Its selection is not the one in the fields.
  const isCurrent = [text, topic, mailbox, kind].every(
    (value, i) => value.trim() === polled.last?.inputs[i].trim(),
  );

  const tools = (
    <>
      <Search label="Any text" value={text} onChange={setText} />
      <Search label="Topic pattern" value={topic} onChange={setTopic} />
      <Search label="Mailbox" value={mailbox} onChange={setMailbox} />
      <Choice label="Kind" value={kind} onChange={setKind} options={LETTER_KINDS} none="All kinds" />
    </>
  );
  return (
    <Panel title="Dead letters" tools={tools}>
      <Loaded polled={polled}>
        {({ letters, selection, read, hasMore }) => (
          <>
            {!isCurrent && !polled.lapse && <Note>Searching…</Note>}
            {isCurrent && letters.length > 0 && (
              <div class="tools bar">
                <span class="dim">
                  {hasMore && 'The newest '}
                  {counted(letters.length, 'letter')}
                </span>
                <ChangeButton class="last" onClick={() => setPlan({ change: 'replay', selection })}>
                  Replay all
                </ChangeButton>
                <ChangeButton class="danger" onClick={() => setPlan({ change: 'purge', selection })}>
                  Purge all
                </ChangeButton>
              </div>
            )}
            <Table
              columns={columnsOf(open)}
              rows={letters}
              keyOf={({ id }) => id}
              empty={inputs.some(Boolean) ? 'No dead letter matches.' : 'There are no dead letters.'}
            />
            {hasMore && (
              <div class="tools bar">
                <span class="dim">The page has read the newest {counted(read, 'letter')}.</span>
                <button type="button" class="last" onClick={() => setWanted(wanted + ROWS)}>
                  Look further back
                </button>
              </div>
            )}
          </>
        )}
      </Loaded>
      {opened !== null && <LetterDialog id={opened} onPlan={setPlan} onClose={() => open(null)} />}
      {plan && <Confirmation plan={plan} onClose={() => setPlan(null)} />}
    </Panel>
  );
}
