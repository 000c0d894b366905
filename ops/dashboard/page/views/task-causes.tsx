/** Leads from a task that waits or has failed to what holds it. */
import type { ComponentChild } from 'preact';
import { HOST_GONE_PREFIX, subtaskOfStop } from '../../../../lib/wire/stops.js';
import { splitTarget, type TaskRecord, type Waiting } from '../../../../lib/wire/task.js';
import type { Parameters } from '../api.js';
import { linkTo } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { TaskAt } from '../task-links.js';

/** With `mayReadBus`, the reader has the views of the whole bus. */
function leadsOf(task: TaskRecord, mayReadBus: boolean): ComponentChild[] {
  const { address, to, asker, tenant = null, parent, worker, budget, waiting, suspended, error } = task;
  const link = (text: string, view: string, parameters?: Parameters) => (
    <a href={linkTo(view, parameters)}>{text}</a>
  );
  const other = (text: string, at: string | null | undefined) =>
    at && (
      <>
        {text} <TaskAt address={at} />
      </>
    );
  const agent = (text: string, name: string | null | undefined) =>
    mayReadBus && name && link(`${text} ${name}`, 'agents', { search: name });
  const { kind, name: target } = splitTarget(to);
  const begun = { [kind]: target, state: 'working' };
  const mailbox = link(`The mailbox ${to}`, 'mailboxes', { name: to });
  const host = [agent(`Its last worker on ${task.sticky?.host}:`, worker), mailbox];
  const lastWorker = agent('Its last worker', worker);

  if (waiting) {
    const leads: Record<Waiting['reason'], ComponentChild[]> = {
      'no-worker': [mailbox],
      busy: [link('The tasks that its workers run', 'tasks', begun), mailbox],
      key: [other('Its key is held by', waiting.stopped ?? waiting.holder) ?? mailbox],
      delay: [],
      backoff: [lastWorker],
      breaker: [agent('The worker', waiting.name), mailbox],
      pause: [mayReadBus && link('The pauses in force', 'recovery', { open: 'true' }), mailbox],
      quota: [mayReadBus && link(`The quota ${waiting.name}`, 'quotas')],
      budget: [link('The tasks that run for its tenant', 'tasks', { tenant, state: 'working' })],
      room: [
        link('The tasks that wait for an answer', 'tasks', { state: 'asking' }),
        mailbox,
        mayReadBus && link('The nodes', 'nodes'),
      ],
      tenant: [
        link('The tasks that fill its limit', 'tasks', { ...begun, tenant, asker: parent ? null : asker }),
      ],
      host,
    };
    return leads[waiting.reason];
  }
  if (suspended?.for.includes('subtask')) return [link('Its subtasks', 'tasks', { parent: address })];
  if (!error) return [];
  const stopped = subtaskOfStop(error);
  if (stopped) return [other('It has stopped with the subtask', stopped)];
  if (error.message.startsWith(HOST_GONE_PREFIX)) return host;
  if (error.cause === 'expired') return [mailbox];
  if (error.cause === 'lost' || error.cause === 'timeout') return [lastWorker];
  if (error.cause === 'deadline') return [other('It shares the deadline of', parent)];
  if (error.cause !== 'budget') return [];
  // A named budget has a panel of its own.
  return [
    other('It spends from', parent),
    (budget === undefined || Boolean(task.usage?.tasks)) &&
      link('Its failed subtasks', 'tasks', { parent: address, state: 'failed' }),
  ];
}

export function Causes({ task }: { task: TaskRecord }) {
  const leads = leadsOf(task, usePageState().may.readBus).filter(Boolean);
  return (
    leads.length > 0 && (
      <ul class="causes" aria-label="What holds it">
        {leads.map((lead, i) => (
          <li key={i}>{lead}</li>
        ))}
      </ul>
    )
  );
}
