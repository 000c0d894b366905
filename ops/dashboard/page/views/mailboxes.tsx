/** The mailboxes, with those in trouble on top. */
import type { ActivityPage } from '../../../../lib/telemetry/activity.js';
import { exactly, showBytes } from '../../../../lib/telemetry/format.js';
import {
  type JudgedMailbox,
  judgeMailboxes,
  type MailboxState,
  readMailboxes,
} from '../../../../lib/telemetry/mailbox-state.js';
import { ask, brokerTime } from '../api.js';
import { OpenEntries, useOpenEntries } from '../entries.js';
import { linkTo, useFilter, usePoll } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { Badge, Loaded, Note, Panel, Search, type Tone } from '../parts.js';
import { HeldWork, heldByStuck } from '../release.js';
import { type Column, numberColumn, Table, textColumn } from '../table.js';
import { contains, showAge } from '../text.js';
import { Jobs } from './jobs.js';

const INTERVAL = 3000;

/** All other states are bad. */
const TONES: Partial<Record<MailboxState, Tone>> = { paused: 'warn', behind: 'warn', ok: 'good' };

async function load(seesAgents: boolean, signal: AbortSignal) {
  const held = seesAgents ? heldByStuck((await ask<ActivityPage>('activity', {}, { signal })).agents) : [];
  const { mailboxes, missing, cursor } = await readMailboxes((query) => ask('mailboxes', query, { signal }));
  return {
    mailboxes: judgeMailboxes(mailboxes, held, brokerTime()),
    held,
    missing,
    isComplete: cursor === null,
  };
}

const COLUMNS: readonly Column<JudgedMailbox>[] = [
  {
    title: 'Mailbox',
    class: 'wide wrap',
    cell: ({ name }) => <a href={linkTo('mailboxes', { name })}>{name}</a>,
    byText: ({ name }) => name,
  },
  { title: 'State', cell: ({ state }) => <Badge tone={TONES[state] ?? 'bad'}>{state}</Badge> },
  numberColumn('Waiting', '', ({ waiting }) => waiting, exactly),
  numberColumn('Of them delayed', 'minor', ({ delayed = 0 }) => delayed, exactly),
  numberColumn('In flight', 'minor', ({ unacked }) => unacked, exactly),
  {
    title: 'Oldest',
    class: 'number minor',
    cell: ({ oldest }) => showAge(oldest),
    byNumber: ({ oldest }) => oldest && -oldest,
  },
  numberColumn('Size', 'minor', ({ bytes }) => bytes, showBytes),
  numberColumn('Consumers', 'minor', ({ consumers }) => consumers, exactly),
  textColumn('Node', 'minor', ({ node }) => node),
  {
    title: 'See',
    class: 'minor',
    cell: ({ name }) => <a href={linkTo('dead-letters', { mailbox: name })}>Dead letters</a>,
  },
];

export function Mailboxes({ query }: { query: URLSearchParams }) {
  const name = query.get('name');
  const entries = useOpenEntries().filter(
    ({ subject }) => subject.kind === 'mailbox' && (!name || subject.name === name),
  );
  return (
    <>
      <OpenEntries entries={entries} />
      {name ? <Jobs mailbox={name} /> : <AllMailboxes />}
    </>
  );
}

function AllMailboxes() {
  const { may, changes } = usePageState();
  const [search, setSearch] = useFilter('search');
  const polled = usePoll((signal) => load(may.readBus, signal), INTERVAL, [may.readBus, changes]);
  const held = polled.data?.held ?? [];
  const found = polled.last?.mailboxes.filter(({ name }) => contains(name, search.trim())) ?? [];
  return (
    <>
      {held.length > 0 && (
        <Panel title="Work that stuck agents hold">
          {held.map((jobs) => (
            <HeldWork key={`${jobs.agentId} ${jobs.mailbox}`} jobs={jobs} allStuck={held} />
          ))}
        </Panel>
      )}
      <Panel title="Mailboxes" tools={<Search label="Search by name" value={search} onChange={setSearch} />}>
        <Loaded polled={polled}>
          {({ mailboxes, isComplete }) => (
            <>
              <Table
                columns={COLUMNS}
                rows={found}
                keyOf={({ name, node }) => `${name} ${node}`}
                empty={
                  mailboxes.length > 0
                    ? 'No mailbox matches.'
                    : 'There are no mailboxes. The first consumer of a group creates one.'
                }
              />
              {!isComplete && (
                <Note>The page has read only the first {exactly(mailboxes.length)} by name.</Note>
              )}
            </>
          )}
        </Loaded>
      </Panel>
    </>
  );
}
