/** The tasks of the cluster, newest first. */

import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import { counted, exactly, showTotal } from '../../../../lib/telemetry/format.js';
import { showWaiting } from '../../../../lib/telemetry/waits.js';
import { showLabels } from '../../../../lib/wire/labels.js';
import { splitTarget, TASK_STATES, type TaskPage, type TaskRecord } from '../../../../lib/wire/task.js';
import { ApiError, ask, brokerTime } from '../api.js';
import { storeFilter, usePoll, useSettled } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { usePages } from '../pages.js';
import { Lines, Loaded, Note, Panel } from '../parts.js';
import { type Column, Table } from '../table.js';
import { StateBadge, TaskLink } from '../task-links.js';
import { showAge } from '../text.js';
import { Task } from './task.js';
import { BulkButtons } from './task-bulk.js';
import { FilterFields, type Filters, filtersOf, parametersOf } from './task-filters.js';
import { WorkTime } from './work-time.js';

/** Milliseconds. */
const INTERVAL = 3000;

function timeOf(task: TaskRecord): ComponentChildren {
  if (task.startedAt === null || (task.state === 'waiting' && !task.suspended)) return '-';
  return <WorkTime key={task.createdAt} task={task} />;
}

/** No column sorts, because it would sort only this page. */
const COLUMNS: readonly Column<TaskRecord>[] = [
  {
    title: 'Task',
    class: 'wide',
    cell: (task) => (
      <>
        {task.parent && (
          <span class="dim" title="A subtask">
            ↳{' '}
          </span>
        )}
        <TaskLink task={task} />
      </>
    ),
  },
  { title: 'State', cell: ({ state }) => <StateBadge state={state} /> },
  {
    title: 'Reason',
    class: 'wide reason below',
    cell: (task) => {
      const text = task.error ? task.error.message || task.error.cause : showWaiting(task, brokerTime());
      return text ? <Lines text={text} /> : null;
    },
  },
  {
    title: 'To',
    class: 'minor',
    cell: ({ to }) => (splitTarget(to).kind === 'agent' ? to : splitTarget(to).name),
  },
  { title: 'Asker', class: 'minor', cell: ({ asker }) => asker },
  { title: 'Tenant', class: 'brief', cell: ({ tenant }) => tenant },
  { title: 'Labels', class: 'minor', cell: ({ labels }) => showLabels(labels) },
  {
    title: 'Tokens',
    class: 'number minor',
    cell: ({ usage }) => (usage?.tokens ? exactly(usage.tokens) : null),
  },
  { title: 'Age', class: 'number', cell: ({ createdAt }) => showAge(createdAt) },
  { title: 'At work', class: 'number minor', cell: timeOf },
  { title: 'Attempts', class: 'number minor', cell: ({ attempts }) => attempts },
];

/** Leaves out the columns that are empty on this page. */
function columnsFor(tasks: readonly TaskRecord[]): Column<TaskRecord>[] {
  return COLUMNS.filter(({ cell }) => tasks.some((task) => (cell(task) ?? '') !== ''));
}

const totalOf = ({ counts }: TaskPage): number => Object.values(counts).reduce((sum, count) => sum + count);

function States({
  page,
  state,
  onChange,
  children,
}: {
  children: ComponentChildren;
  page: TaskPage;
  state: string;
  onChange(to: string): void;
}) {
  const choice = (value: string, count: number) => (
    <button key={value} type="button" aria-pressed={value === state} onClick={() => onChange(value)}>
      {value || 'all'} <strong>{showTotal(count, page.missing)}</strong>
    </button>
  );
  return (
    <div class="tools bar states">
      {choice('', totalOf(page))}
      {TASK_STATES.map((one) => choice(one, page.counts[one]))}
      <div class="tools last">{children}</div>
    </div>
  );
}

export function Tasks({ query }: { query: URLSearchParams }) {
  const name = query.get('task');
  return name ? <Task name={name} /> : <AllTasks query={query} />;
}

function AllTasks({ query }: { query: URLSearchParams }) {
  const [filters, setFilters] = useState(() => filtersOf(query));
  const set = (name: string, value: string): void => {
    setFilters((last) => ({ ...last, [name]: value }));
    storeFilter(name, value);
  };
  const { state } = filters;
  const settled: Filters = { ...JSON.parse(useSettled(JSON.stringify(filters))), state };
  const filter = parametersOf(settled);
  const { polled, buttons, isFirst } = usePages<TaskPage>('tasks', filter);
  // The buttons count subtasks, as the view Work does, unless the reader has switched those off.
  const countsMore = filter.subtasks === 'false' && settled.subtasks === '';
  const { changes } = usePageState();
  // A later page only repeats the counts that the first one had.
  const asksAgain = countsMore || !isFirst;
  const counting = { ...filter, ...(countsMore && { subtasks: '' }), limit: 1 };
  const { data: whole } = usePoll(
    async (signal) => (asksAgain ? ask<TaskPage>('tasks', counting, { signal }) : null),
    INTERVAL,
    [JSON.stringify(filter), asksAgain, changes],
  );
  const code = polled.error instanceof ApiError ? polled.error.code : null;
  if (code === 'NO_JOURNAL')
    return (
      <p class="panel empty">
        Tasks need a data directory, and this broker has none. Start it with <code>--data-dir</code>.
      </p>
    );
  const tools = <BulkButtons filters={filters} counts={((asksAgain && whole) || polled.data)?.counts} />;
  const none = Object.values({ ...filter, subtasks: '' }).some(String)
    ? 'No task matches'
    : 'There are no tasks';
  return (
    <Panel title="Tasks" class="tasks" tools={tools}>
      <FilterFields filters={filters} set={set} />
      <Loaded polled={polled}>
        {(page) => (
          <>
            <States page={(asksAgain && whole) || page} state={state} onChange={(to) => set('state', to)}>
              {buttons}
            </States>
            <Table
              columns={columnsFor(page.tasks)}
              rows={page.tasks}
              keyOf={({ address }) => address}
              empty={`${none}${page.missing.length > 0 ? ' on the shards that answered' : ''}.${filter.subtasks ? ' Subtasks are hidden.' : ''}`}
            />
            {countsMore && isFirst && whole && totalOf(whole) > totalOf(page) && (
              <Note>
                The counts include {counted(totalOf(whole) - totalOf(page), 'subtask')}. Choose a state or
                “Subtasks” to list them.
              </Note>
            )}
          </>
        )}
      </Loaded>
    </Panel>
  );
}
