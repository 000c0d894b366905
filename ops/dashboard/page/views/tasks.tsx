/** The tasks of the cluster, newest first. */
import { useState } from 'preact/hooks';
import { showDuration, showTotal } from '../../../../lib/telemetry/format.js';
import { TASK_STATES, type TaskPage, type TaskRecord } from '../../../../lib/wire/task.js';
import { ApiError } from '../api.js';
import { useSettled } from '../hooks.js';
import { usePages } from '../pages.js';
import { Loaded, Panel, Search } from '../parts.js';
import { type Column, Table } from '../table.js';
import { StateBadge, TaskLink } from '../task-links.js';
import { showAge } from '../text.js';
import { Task } from './task.js';

/** The status of NO_JOURNAL. */
const NOT_IMPLEMENTED = 501;

function timeOf({ startedAt, endedAt, state }: TaskRecord): string {
  if (startedAt === null || state === 'waiting') return '-';
  return endedAt === null ? showAge(startedAt) : showDuration(Math.max(0, endedAt - startedAt));
}

/** No column sorts, because it would sort only this page. */
const COLUMNS: readonly Column<TaskRecord>[] = [
  { title: 'Task', class: 'wide', cell: (task) => <TaskLink task={task} /> },
  { title: 'State', cell: ({ state }) => <StateBadge state={state} /> },
  { title: 'Error', class: 'minor', cell: ({ error }) => error && (error.message || error.cause) },
  { title: 'To', class: 'minor', cell: ({ to }) => to },
  { title: 'Asker', class: 'minor', cell: ({ asker }) => asker },
  { title: 'Worker', class: 'brief', cell: ({ worker }) => worker },
  { title: 'Age', class: 'number', cell: ({ createdAt }) => showAge(createdAt) },
  { title: 'At work', class: 'number minor', cell: timeOf },
  { title: 'Attempts', class: 'number minor', cell: ({ attempts }) => attempts },
];

function States({ page, state, onChange }: { page: TaskPage; state: string; onChange(to: string): void }) {
  const all = Object.values(page.counts).reduce((sum, count) => sum + count);
  const choice = (value: string, count: number) => (
    <button key={value} type="button" aria-pressed={value === state} onClick={() => onChange(value)}>
      {value || 'all'} <strong>{showTotal(count, page.missing)}</strong>
    </button>
  );
  return (
    <div class="tools bar">
      {choice('', all)}
      {TASK_STATES.map((one) => choice(one, page.counts[one]))}
    </div>
  );
}

export function Tasks({ query }: { query: URLSearchParams }) {
  const name = query.get('task');
  return name ? <Task name={name} /> : <AllTasks query={query} />;
}

function AllTasks({ query }: { query: URLSearchParams }) {
  const [state, setState] = useState(query.get('state') ?? '');
  const [worker, setWorker] = useState(query.get('worker') ?? '');
  const [capability, setCapability] = useState(query.get('capability') ?? '');
  const [id, setId] = useState('');
  const filter = {
    state,
    worker: useSettled(worker),
    capability: useSettled(capability),
    id: useSettled(id),
  };
  const { polled, buttons } = usePages<TaskPage>('tasks', filter);
  if (polled.error instanceof ApiError && polled.error.status === NOT_IMPLEMENTED)
    return (
      <p class="panel empty">
        Tasks need a data directory, and this broker has none. Start it with <code>--data-dir</code>.
      </p>
    );
  const tools = (
    <>
      <Search label="Task id" value={id} onChange={setId} />
      <Search label="Worker" value={worker} onChange={setWorker} />
      <Search label="Capability" value={capability} onChange={setCapability} />
      {buttons}
    </>
  );
  const none = Object.values(filter).some(Boolean) ? 'No task matches' : 'There are no tasks';
  return (
    <Panel title="Tasks" tools={tools}>
      <Loaded polled={polled}>
        {(page) => (
          <>
            <States page={page} state={state} onChange={setState} />
            <Table
              columns={COLUMNS}
              rows={page.tasks}
              keyOf={({ address }) => address}
              empty={`${none}${page.missing.length > 0 ? ' on the shards that answered' : ''}.`}
            />
          </>
        )}
      </Loaded>
    </Panel>
  );
}
