/** How all views name a task and its state. */
import { counted } from '../../../lib/telemetry/format.js';
import type { TaskPage, TaskRecord, TaskState } from '../../../lib/wire/task.js';
import { ask } from './api.js';
import { linkTo, usePoll } from './hooks.js';
import { usePageState } from './page-state.js';
import { Badge, type Tone } from './parts.js';
import { useRecord } from './tasks.js';
import { showAge } from './text.js';

/** Milliseconds. */
const INTERVAL = 5000;
const MAX_NAMED = 5;

const TONES: Readonly<Record<TaskState, Tone>> = {
  waiting: 'plain',
  working: 'busy',
  asking: 'warn',
  done: 'good',
  failed: 'bad',
  cancelled: 'plain',
};

export function StateBadge({ state }: { state: TaskState }) {
  return <Badge tone={TONES[state]}>{state}</Badge>;
}

export function TaskLink({ task: { id, address } }: { task: Pick<TaskRecord, 'id' | 'address'> }) {
  return (
    <a href={linkTo('tasks', { task: address })} title={address}>
      <bdi>{id}</bdi>
    </a>
  );
}

/** Looks up the id and the state. */
export function TaskAt({ address }: { address: string }) {
  const task = useRecord(address).data?.task;
  return (
    <>
      <TaskLink task={task ?? { id: address, address }} /> {task && <StateBadge state={task.state} />}
    </>
  );
}

/** The tasks that an agent has begun and not ended. */
export function TasksOfWorker({ worker }: { worker: string }) {
  const { changes } = usePageState();
  const filter = { worker, state: 'working,asking', limit: MAX_NAMED };
  const { data } = usePoll((signal) => ask<TaskPage>('tasks', filter, { signal }), INTERVAL, [changes]);
  if (data === undefined || data.tasks.length === 0) return null;
  const more = data.counts.working + data.counts.asking - data.tasks.length;
  return (
    <ul class="named" aria-label="Its tasks">
      {data.tasks.map((task) => (
        <li key={task.address}>
          Task <TaskLink task={task} /> <StateBadge state={task.state} />{' '}
          <span class="dim">begun {showAge(task.startedAt)} ago</span>
        </li>
      ))}
      {more > 0 && (
        <li>
          <a href={linkTo('tasks', { worker, subtasks: 'true' })}>{counted(more, 'more task')}</a>
        </li>
      )}
    </ul>
  );
}
