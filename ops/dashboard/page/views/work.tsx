/** The first page: the tasks of each capability, what holds them up, and their most frequent errors. */

import { type ActivityPage, describeTrouble } from '../../../../lib/telemetry/activity.js';
import { exactly, sentence, showCount, showDuration, showTotal } from '../../../../lib/telemetry/format.js';
import { showReason } from '../../../../lib/telemetry/waits.js';
import { type ErrorGroup, isInTrouble, type WorkPage, type WorkRow } from '../../../../lib/telemetry/work.js';
import { isEncryptedError } from '../../../../lib/wire/error-pattern.js';
import { splitTarget, type TaskState, type Waiting } from '../../../../lib/wire/task.js';
import { ApiError, ask } from '../api.js';
import { OpenEntries, useOpenEntries } from '../entries.js';
import { Findings } from '../findings.js';
import { linkTo, usePoll } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { Facts, Loaded, Note, Panel } from '../parts.js';
import { type Column, numberColumn, Table } from '../table.js';

const INTERVAL = 2000;
/** The status of NO_JOURNAL. */
const NOT_IMPLEMENTED = 501;
const MAX_ERRORS = 10;
const MAX_STUCK = 3;

const STATES: readonly { state: TaskState; title: string; tone?: string; look?: string }[] = [
  { state: 'working', title: 'Running' },
  { state: 'waiting', title: 'Waiting' },
  { state: 'asking', title: 'Need an answer', tone: 'warn', look: 'minor' },
  { state: 'failed', title: 'Failed', tone: 'bad' },
  { state: 'done', title: 'Done', look: 'minor' },
];

/** Where to go on. */
const VIEW_OF: Partial<Record<Waiting['reason'], string>> = { quota: 'quotas', pause: 'recovery' };

function listOf(to: string | null, filter: { state?: TaskState; error?: string } = {}): string {
  const target = to === null ? null : splitTarget(to);
  return linkTo('tasks', { ...(target && { [target.kind]: target.name }), ...filter, subtasks: 'true' });
}

const showError = (message: string): string =>
  isEncryptedError(message) ? '(encrypted)' : message || '(no message)';

const nameOf = ({ to }: { to: string }): string => to.replace(/^capability:/, '');

const COLUMNS: readonly Column<WorkRow>[] = [
  {
    title: 'Capability',
    class: 'wide',
    cell: (row) => <a href={listOf(row.to)}>{nameOf(row)}</a>,
    byText: nameOf,
  },
  ...STATES.map(
    ({ state, title, tone, look = '' }): Column<WorkRow> => ({
      title,
      class: `number ${look}`,
      byNumber: ({ counts }) => counts[state],
      cell: ({ to, counts }) =>
        counts[state] === 0 ? (
          <span class="dim">0</span>
        ) : (
          <a class={tone} href={listOf(to, { state })}>
            {exactly(counts[state])}
          </a>
        ),
    }),
  ),
  numberColumn('Median', 'minor', ({ recent }) => recent?.median, showDuration),
  numberColumn('P95', 'minor', ({ recent }) => recent?.p95, showDuration),
  numberColumn('Tokens per task', 'minor', ({ recent }) => recent?.tokens || null, showCount),
];

const ERROR_COLUMNS: readonly Column<ErrorGroup & { to: string }>[] = [
  {
    title: 'Error',
    class: 'wide wraps',
    cell: ({ to, filter, example }) => (
      <a href={listOf(to, { state: 'failed', error: filter })}>{showError(example)}</a>
    ),
  },
  { title: 'Capability', cell: nameOf },
  numberColumn('Tasks', '', ({ count }) => count, exactly),
];

function Trouble({ row }: { row: WorkRow }) {
  const { to, causes, failing, lastError, counts } = row;
  return (
    <li>
      <strong class={failing || causes[0].reason === 'breaker' ? 'bad' : 'warn'}>{nameOf(row)}</strong>
      <div>
        {causes.map((cause) => {
          const view = VIEW_OF[cause.reason];
          return (
            <p key={cause.name ?? cause.reason}>
              {sentence(showReason(cause, Date.now()))}{' '}
              {view ? (
                <a href={linkTo(view)}>See {view}</a>
              ) : (
                counts.waiting > 0 && (
                  <a href={listOf(to, { state: 'waiting' })}>{exactly(counts.waiting)} waiting</a>
                )
              )}
            </p>
          );
        })}
        {failing && (
          <p>
            {failing.failed} of the last {failing.of} tasks failed.{' '}
            <a href={listOf(to, { state: 'failed' })}>See failed tasks</a>
          </p>
        )}
        {lastError && (
          <p>
            Last error: <q>{showError(lastError)}</q>
          </p>
        )}
      </div>
    </li>
  );
}

function NoTasks({ needsJournal = false }) {
  return (
    <Panel title="No recent tasks">
      <div class="empty first-steps">
        {needsJournal && (
          <p>
            Tasks need a journal. First start the broker with <code>--data-dir</code>.
          </p>
        )}
        <p>Serve a capability in your program, and submit a task from a terminal:</p>
        <p>
          <code>{"await agent.work('shout', (task) => task.text().toUpperCase());"}</code>
        </p>
        <p>
          <code>flowbus task run shout hello</code>
        </p>
        <p>
          For messages and agents, see <a href={linkTo('agents')}>the overview</a>.
        </p>
      </div>
    </Panel>
  );
}

function Summary({ rows, omitted, totals, missing }: WorkPage) {
  if (rows.length === 0 && missing.length === 0) return <NoTasks />;
  const troubled = rows.filter(isInTrouble);
  const errors = rows
    .flatMap(({ to, errors }) => (errors ?? []).map((group) => ({ ...group, to })))
    .sort((a, b) => b.count - a.count)
    .slice(0, MAX_ERRORS);
  const figures = STATES.map(({ state, title, tone }) => [
    title,
    <a key={state} href={listOf(null, { state })}>
      <span class={totals[state] > 0 ? tone : undefined}>{showTotal(totals[state], missing)}</span>
    </a>,
  ]);
  return (
    <>
      <Facts class="figures of-work" facts={Object.fromEntries(figures)} />
      {troubled.length > 0 && (
        <Panel title="Needs attention">
          <ul class="troubles">
            {troubled.map((row) => (
              <Trouble key={row.to} row={row} />
            ))}
          </ul>
        </Panel>
      )}
      <Panel title="Capabilities">
        <Table
          columns={COLUMNS}
          rows={rows}
          keyOf={({ to }) => to}
          empty="The shards that answered have no tasks."
        />
        <p class="note minor">Median and P95 run from submission to result, and include all waits.</p>
        {omitted > 0 && <Note>{exactly(omitted)} more are not listed. The totals include them.</Note>}
      </Panel>
      {errors.length > 0 && (
        <Panel title="Most frequent errors">
          <Table
            columns={ERROR_COLUMNS}
            rows={errors}
            keyOf={({ to, filter }) => `${to} ${filter}`}
            empty=""
          />
        </Panel>
      )}
      {rows.some((row) => row.errors === null && row.counts.failed > 0) && (
        <Note>Errors are hidden where your token may not read payloads.</Note>
      )}
      <Note>
        Counts include subtasks. Durations and tokens are those of the latest done tasks, from submission to
        result.
      </Note>
    </>
  );
}

function TaskSummary() {
  const polled = usePoll((signal) => ask<WorkPage>('work', {}, { signal }), INTERVAL);
  if (polled.error instanceof ApiError && polled.error.status === NOT_IMPLEMENTED)
    return <NoTasks needsJournal />;
  return <Loaded polled={polled}>{(page) => <Summary {...page} />}</Loaded>;
}

function StuckAgents() {
  const { data } = usePoll(
    (signal) => ask<ActivityPage>('activity', { limit: MAX_STUCK }, { signal }),
    INTERVAL,
  );
  const stuck = data?.agents.filter(({ state }) => state === 'stuck') ?? [];
  if (stuck.length === 0) return null;
  const more = data!.totals.stuck - stuck.length;
  return (
    <Panel
      title="Stuck agents"
      tools={<a href={linkTo('agents')}>See {more > 0 && `${exactly(more)} more `}agents</a>}
    >
      <ul class="troubles">
        {stuck.map((agent) => (
          <li key={agent.agentId}>
            <strong class="bad">{agent.agentId}</strong>
            <div>It {describeTrouble(agent)}.</div>
          </li>
        ))}
      </ul>
    </Panel>
  );
}

/** Emergency mode, and plans that wait for an approval, must be seen without a click. */
function OpenRecovery() {
  return <OpenEntries entries={useOpenEntries()} />;
}

export function Work() {
  const { may } = usePageState();
  return (
    <>
      <Findings />
      {may.readBus && <StuckAgents />}
      {may.readBus && <OpenRecovery />}
      <TaskSummary />
    </>
  );
}
