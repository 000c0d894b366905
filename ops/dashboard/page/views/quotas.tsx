/** The quotas that are in use, and who waits for them. */
import { exactly, showDuration } from '../../../../lib/telemetry/format.js';
import {
  type QuotaPage,
  type QuotaSummary,
  type QuotaWaiter,
  showUse,
} from '../../../../lib/telemetry/quotas.js';
import { ask } from '../api.js';
import { usePoll } from '../hooks.js';
import { Badge, Loaded, Note, Panel } from '../parts.js';
import { type Column, numberColumn, Table, textColumn } from '../table.js';
import { TaskLink } from '../task-links.js';

const INTERVAL = 2000;

const COLUMNS: readonly Column<QuotaSummary>[] = [
  textColumn('Quota', 'wide', ({ name }) => name),
  {
    title: 'State',
    cell: ({ pausedFor, waiting }) => {
      if (pausedFor > 0) return <Badge tone="warn">paused for {showDuration(pausedFor)}</Badge>;
      return waiting > 0 ? <Badge tone="busy">at its limit</Badge> : <Badge tone="good">open</Badge>;
    },
  },
  {
    title: 'Requests',
    class: 'number minor',
    cell: ({ used, limits }) => showUse(used.requests, limits.requests),
  },
  { title: 'Tokens', class: 'number minor', cell: ({ used, limits }) => showUse(used.tokens, limits.tokens) },
  {
    title: 'Running',
    class: 'number minor',
    cell: ({ running, limits }) => showUse(running, limits.concurrency),
  },
  numberColumn('Waiting', '', ({ waiting }) => waiting, exactly),
  numberColumn('Longest wait', 'minor', ({ longestWait }) => longestWait || null, showDuration),
];

type WaiterRow = QuotaWaiter & { readonly quota: string; readonly place: number };

const WAITER_COLUMNS: readonly Column<WaiterRow>[] = [
  { title: 'Quota', cell: ({ quota }) => quota },
  { title: 'Agent', cell: ({ agentId }) => agentId },
  {
    title: 'Task',
    class: 'wide',
    cell: ({ task }) => (task ? <TaskLink task={{ id: task, address: task }} /> : '-'),
  },
  { title: 'Priority', class: 'minor', cell: ({ priority }) => priority },
  { title: 'Tokens', class: 'number minor', cell: ({ tokens }) => exactly(tokens) },
  { title: 'Waited', class: 'number', cell: ({ waited }) => showDuration(waited) },
];

export function Quotas() {
  const polled = usePoll((signal) => ask<QuotaPage>('quotas', {}, { signal }), INTERVAL);
  const waiters = (polled.data?.quotas ?? []).flatMap(({ name, waiters }) =>
    waiters.map((waiter, place) => ({ ...waiter, quota: name, place })),
  );
  return (
    <>
      <Panel title="Quotas">
        <Loaded polled={polled}>
          {({ quotas, total }) => (
            <>
              <Table
                columns={COLUMNS}
                rows={quotas}
                keyOf={({ name, node }) => `${name} ${node}`}
                empty="No quota is in use. One appears when an agent first takes from it."
              />
              {total > quotas.length && <Note>Of {exactly(total)} quotas, these have the most waiters.</Note>}
            </>
          )}
        </Loaded>
      </Panel>
      {waiters.length > 0 && (
        <Panel title="Next in line">
          <Table
            columns={WAITER_COLUMNS}
            rows={waiters}
            keyOf={({ quota, place }) => `${quota} ${place}`}
            empty=""
          />
        </Panel>
      )}
      <Note>Requests and tokens cover the last minute. A running call counts with its estimate.</Note>
    </>
  );
}
