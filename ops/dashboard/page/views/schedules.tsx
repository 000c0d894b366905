/** The schedules of the cluster by name, and one schedule with its last runs. */
import { useState } from 'preact/hooks';
import { showRunState, showSkip, showTiming } from '../../../../lib/telemetry/schedules.js';
import type { SchedulePage, ScheduleRecord, ScheduleRun } from '../../../../lib/wire/schedule.js';
import { ask } from '../api.js';
import { linkTo, linkToList, useFilter, useSettled } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { usePages } from '../pages.js';
import { Badge, ChangeButton, Dialog, Facts, Loaded, Note, Panel, Search } from '../parts.js';
import { type Column, Table } from '../table.js';
import { StateBadge, TaskLink } from '../task-links.js';
import { showTime } from '../text.js';

const LOCAL_TIMES = `Times are in your time zone, ${Intl.DateTimeFormat().resolvedOptions().timeZone}.`;

/** The parameters that tell a schedule from others of its name. */
function filterOf({ to, owner }: ScheduleRecord): Record<string, string> {
  const colon = to.indexOf(':');
  return { [to.slice(0, colon)]: to.slice(colon + 1), owner };
}

const linkOf = (schedule: ScheduleRecord): string =>
  linkTo('schedules', { name: schedule.name, ...filterOf(schedule) });

const nextOf = ({ nextAt }: ScheduleRecord) =>
  nextAt === null ? <Badge tone="plain">paused</Badge> : showTime(nextAt);

function stateOf(run: ScheduleRun) {
  if (run.task?.state) return <StateBadge state={run.task.state} />;
  return <Badge tone={run.skipped ? 'warn' : 'plain'}>{showRunState(run)}</Badge>;
}

const COLUMNS: readonly Column<ScheduleRecord>[] = [
  {
    title: 'Schedule',
    class: 'wide',
    cell: (one) => (
      <a href={linkOf(one)} title={one.name}>
        {one.name}
      </a>
    ),
  },
  { title: 'To', class: 'minor', cell: ({ to }) => to },
  { title: 'Owner', class: 'minor', cell: ({ owner }) => owner },
  { title: 'When', class: 'minor', cell: showTiming },
  { title: 'Next run', class: 'time', cell: nextOf },
  { title: 'Last run', cell: ({ runs: [last] }) => (last ? stateOf(last) : '-') },
  {
    title: 'Problem',
    class: 'minor',
    cell: ({ problem }) =>
      problem && (
        <span class="bad" title={problem}>
          {problem}
        </span>
      ),
  },
];

const RUN_COLUMNS: readonly Column<ScheduleRun>[] = [
  { title: 'Due', class: 'time', cell: ({ dueAt }) => showTime(dueAt) },
  { title: 'State', cell: stateOf },
  {
    title: 'Task or reason',
    class: 'wide wrap',
    cell: (run) => (run.task ? <TaskLink task={run.task} /> : showSkip(run, showTime)),
  },
];

function Buttons({ schedule }: { schedule: ScheduleRecord }) {
  const { change } = usePageState();
  const [isConfirming, setConfirming] = useState(false);
  const { name, paused } = schedule;
  const send = (method: string, rest: string, outcome: string) =>
    change(async () => {
      await ask(`schedules/${encodeURIComponent(name)}${rest}`, filterOf(schedule), { method });
      if (method === 'DELETE') location.hash = linkToList('schedules');
      return `${outcome} ${name}.`;
    });
  const toggle = () => (paused ? send('POST', '/resume', 'Resumed') : send('POST', '/pause', 'Paused'));
  const close = () => setConfirming(false);
  return (
    <>
      <ChangeButton onClick={() => send('POST', '/run', 'Submitted a run of')}>Run now</ChangeButton>
      <ChangeButton onClick={toggle}>{paused ? 'Resume' : 'Pause'}</ChangeButton>
      <ChangeButton class="danger" onClick={() => setConfirming(true)}>
        Remove
      </ChangeButton>
      {isConfirming && (
        <Dialog title={`Remove ${name}`} onClose={close}>
          <p>Its tasks stay. If a program sets this schedule at each start, pause it instead.</p>
          <ChangeButton class="primary danger last" onClick={() => send('DELETE', '', 'Removed').then(close)}>
            Remove
          </ChangeButton>
        </Dialog>
      )}
    </>
  );
}

function Details({ schedule }: { schedule: ScheduleRecord }) {
  const { name, to, owner, tenant = null, overlap, problem, runs } = schedule;
  const facts = {
    To: to,
    Owner: owner,
    Tenant: tenant,
    When: showTiming(schedule),
    Overlap: overlap ? 'allowed' : 'a run is skipped while the previous one is open',
    'Next run': nextOf(schedule),
    Problem: problem && <span class="bad">{problem}</span>,
  };
  return (
    <>
      <Panel title={`Schedule ${name}`} tools={<Buttons schedule={schedule} />}>
        <div class="inside">
          <Facts facts={facts} />
        </div>
      </Panel>
      <Panel title="Last runs">
        <Table
          columns={RUN_COLUMNS}
          rows={runs}
          keyOf={(run) => run.task?.id ?? run.dueAt}
          empty="It has not run yet."
        />
        <Note>{LOCAL_TIMES}</Note>
      </Panel>
    </>
  );
}

function OneSchedule({ query }: { query: URLSearchParams }) {
  const { polled } = usePages<SchedulePage>('schedules', Object.fromEntries(query));
  return (
    <Loaded polled={polled}>
      {({ schedules: [one] }) =>
        one ? <Details schedule={one} /> : <p class="panel empty">This schedule was not found.</p>
      }
    </Loaded>
  );
}

function AllSchedules() {
  // The parameter `name` opens one schedule.
  const [name, setName] = useFilter('search');
  const [owner, setOwner] = useFilter('owner');
  const [tenant, setTenant] = useFilter('tenant');
  const filter = { name: useSettled(name), owner: useSettled(owner), tenant: useSettled(tenant) };
  const { polled, buttons } = usePages<SchedulePage>('schedules', filter);
  const tools = (
    <>
      <Search label="Exact name" value={name} onChange={setName} />
      <Search label="Owner" value={owner} onChange={setOwner} />
      <Search label="Tenant" value={tenant} onChange={setTenant} />
      {buttons}
    </>
  );
  const empty =
    name || owner || tenant
      ? 'No schedule matches.'
      : 'No schedules were found. "flowbus schedule set" creates one.';
  return (
    <Panel title="Schedules" tools={tools}>
      <Loaded polled={polled}>
        {({ schedules }) => <Table columns={COLUMNS} rows={schedules} keyOf={linkOf} empty={empty} />}
      </Loaded>
      {polled.data?.schedules[0] && <Note>{LOCAL_TIMES}</Note>}
    </Panel>
  );
}

export function Schedules({ query }: { query: URLSearchParams }) {
  return query.get('name') ? <OneSchedule query={query} /> : <AllSchedules />;
}
