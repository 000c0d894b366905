/** The jobs of one mailbox, a page at a time. */
import { useState } from 'preact/hooks';
import { exactly, showBytes, showDuration } from '../../../../lib/telemetry/format.js';
import {
  backlogRows,
  JOB_STATES,
  type JobPage,
  type JobRemoval,
  type JobState,
  type JobSummary,
  NEEDS_READER,
} from '../../../../lib/telemetry/jobs.js';
import { ActionButton } from '../actions.js';
import { ask } from '../api.js';
import { linkTo, linkToList, useFilter } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { usePages } from '../pages.js';
import { Badge, ChangeButton, Choice, Dialog, Facts, Loaded, Opener, Panel, type Tone } from '../parts.js';
import { type Column, Table } from '../table.js';
import { TaskLink } from '../task-links.js';
import { Payload } from './message.js';

const STATES: Readonly<Record<JobState, { tone: Tone; meaning: string }>> = {
  waiting: { tone: 'plain', meaning: 'It waits for a consumer.' },
  blocked: { tone: 'plain', meaning: 'It waits for an earlier job with its key.' },
  delayed: { tone: 'plain', meaning: 'Its publisher wants it delivered later.' },
  resting: { tone: 'warn', meaning: 'It has failed or was postponed, and waits for its retry.' },
  suspended: { tone: 'plain', meaning: 'Its durable task waits without a worker.' },
  running: { tone: 'good', meaning: 'A consumer has it.' },
};

const pathOf = (mailbox: string): string => `mailboxes/${encodeURIComponent(mailbox)}/jobs`;

async function remove(mailbox: string, offset: number): Promise<string> {
  const { job } = await ask<JobRemoval>(pathOf(mailbox), { offset }, { method: 'DELETE' });
  return `Removed job ${offset}${job.consumer === null ? '' : `, and took it from ${job.consumer}`}.`;
}

function meaningOf({ state, needsReader }: JobSummary): string {
  return needsReader ? `It waits because ${NEEDS_READER}.` : STATES[state].meaning;
}

function State({ job }: { job: JobSummary }) {
  const { state, dueIn, needsReader } = job;
  return (
    <span title={meaningOf(job)}>
      <Badge tone={STATES[state].tone}>{state}</Badge>
      {needsReader && <span class="dim"> for a consumer that can read it</span>}
      {dueIn !== null && <span class="dim"> due in {showDuration(dueIn)}</span>}
    </span>
  );
}

function JobDialog({ mailbox, job, onClose }: { mailbox: string; job: JobSummary; onClose: () => void }) {
  const { change } = usePageState();
  const facts = {
    State: `${job.state}. ${meaningOf(job)}`,
    Task: job.task && <TaskLink task={job.task} />,
    'Task address': job.task && <code>{job.task.address}</code>,
    'Due in': job.dueIn === null ? null : showDuration(job.dueIn),
    Consumer: job.consumer,
    From: job.from,
    Topic: job.topic,
    'Message id': job.messageId,
    Key: job.key,
    Priority: job.priority,
    Stored: new Date(job.storedAt).toLocaleString(),
    Attempts: job.attempts,
    'Last nack': job.reason || null,
    Size: showBytes(job.size),
  };
  return (
    <Dialog title={`Job ${job.offset}`} onClose={onClose}>
      <Facts facts={facts} />
      <Payload message={job} />
      <div class="tools">
        <span class="dim">
          {job.task
            ? 'Removing the job fails its task.'
            : 'A removed job is gone for good. It leaves no dead letter.'}
        </span>
        <ChangeButton
          class="danger last"
          onClick={() => change(() => remove(mailbox, job.offset)).then(onClose)}
        >
          Remove
        </ChangeButton>
      </div>
    </Dialog>
  );
}

/** No column sorts, because it would sort only this page. */
function columnsOf(open: (job: JobSummary) => void): Column<JobSummary>[] {
  return [
    { title: 'Offset', cell: (job) => <Opener name={String(job.offset)} onOpen={() => open(job)} /> },
    { title: 'State', cell: (job) => <State job={job} /> },
    { title: 'Task', class: 'minor', cell: ({ task }) => task && <TaskLink task={task} /> },
    { title: 'Consumer', class: 'minor', cell: ({ consumer }) => consumer },
    { title: 'From', class: 'minor', cell: ({ from }) => from },
    { title: 'Topic', class: 'minor', cell: ({ topic }) => topic },
    { title: 'Key', class: 'minor', cell: ({ key }) => key },
    { title: 'Priority', class: 'minor', cell: ({ priority }) => priority },
    { title: 'Age', class: 'number minor', cell: ({ age }) => showDuration(age) },
    { title: 'Attempts', class: 'number minor', cell: ({ attempts }) => attempts },
    {
      title: 'Payload',
      class: 'wide',
      cell: ({ payload }) =>
        payload?.base64 === false ? (
          payload.data || (payload.cut && <span class="dim">large</span>)
        ) : (
          <span class="dim">{payload ? 'binary' : 'hidden'}</span>
        ),
    },
  ];
}

const BACKLOG_COLUMNS: readonly Column<[string, string, number]>[] = [
  { title: 'Asker', class: 'wrap', cell: ([asker]) => asker },
  { title: 'Tenant', class: 'wide wrap', cell: ([, tenant]) => tenant },
  { title: 'Waiting', class: 'number', cell: ([, , waiting]) => exactly(waiting) },
];

export function Jobs({ mailbox }: { mailbox: string }) {
  const [state, setState] = useFilter('state');
  const [opened, open] = useState<JobSummary | null>(null);
  const { polled, buttons } = usePages<JobPage>(pathOf(mailbox), { state });
  const tools = (
    <>
      <a href={linkToList('mailboxes')}>All mailboxes</a>
      <a href={linkTo('dead-letters', { mailbox })}>Its dead letters</a>
      <ActionButton action="route-around" title="Pause" on={['mailbox', mailbox]} />
      <Choice label="State" value={state} onChange={setState} options={JOB_STATES} none="All states" />
      {buttons}
    </>
  );
  return (
    <>
      {polled.data?.backlog && (
        <Panel title="Waiting by asker and tenant">
          <Table
            columns={BACKLOG_COLUMNS}
            rows={backlogRows(polled.data.backlog)}
            keyOf={([asker, tenant]) => `${asker} ${tenant}`}
            empty="No task waits."
          />
        </Panel>
      )}
      <Panel title={`Jobs of ${mailbox}`} tools={tools}>
        <Loaded polled={polled}>
          {(page) => (
            <Table
              columns={columnsOf(open)}
              rows={page.jobs}
              keyOf={({ offset }) => offset}
              empty={page.cursor === null ? 'There are no such jobs.' : 'None so far. Next searches further.'}
            />
          )}
        </Loaded>
        {opened !== null && (
          <JobDialog
            mailbox={mailbox}
            job={polled.data?.jobs.find(({ offset }) => offset === opened.offset) ?? opened}
            onClose={() => open(null)}
          />
        )}
      </Panel>
    </>
  );
}
