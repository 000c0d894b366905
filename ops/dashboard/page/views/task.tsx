/** One task, with all that an admin can do to it. */

import { useEffect, useState } from 'preact/hooks';
import { exactly } from '../../../../lib/telemetry/format.js';
import { isEncryptedValue } from '../../../../lib/telemetry/model-call-reader.js';
import { showBudget, showUsage } from '../../../../lib/telemetry/tokens.js';
import { showHost, showTenantLimit, showWaiting } from '../../../../lib/telemetry/waits.js';
import { showLabels } from '../../../../lib/wire/labels.js';
import { eventOfStop } from '../../../../lib/wire/stops.js';
import { type TaskFailure, topicOfTarget } from '../../../../lib/wire/task.js';
import { brokerTime } from '../api.js';
import { linkTo } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { Dialog, Facts, Loaded, Note, Panel } from '../parts.js';
import { StateBadge, TaskAt, TaskLink } from '../task-links.js';
import { type JsonBody, MAX_TEXT, textOf } from '../task-story.js';
import { type FollowedTask, useTask } from '../tasks.js';
import { ENCRYPTED } from '../text.js';
import { HiddenPayload } from '../tokens.js';
import { BudgetOfTask } from './budgets.js';
import { OpenQuestion } from './question.js';
import { Causes } from './task-causes.js';
import { EventDialog } from './task-event.js';
import { TaskHead } from './task-head.js';
import { RunAgain } from './task-retry.js';
import { RunPanel } from './task-run.js';
import { StatesPanel } from './task-states.js';
import { Difference } from './task-stop.js';
import { type ChosenEvent, Failure, Timeline } from './task-timeline.js';

function Body({ body, isHidden }: { body: JsonBody; isHidden: boolean }) {
  if (isHidden) return <Note>It is hidden.</Note>;
  if (body.payload !== undefined) return <Note>{textOf(body)}</Note>;
  if (isEncryptedValue(body)) return <Note>{ENCRYPTED}</Note>;
  if (body.data === '') return <Note>It is empty.</Note>;
  return (
    <>
      <pre>{textOf(body, 2)}</pre>
      {body.encoding && <Note>The payload is not text. This is its base64.</Note>}
    </>
  );
}

function Summary({ followed: { task, after, hidden } }: { followed: FollowedTask }) {
  const when = (time: number | null): string | null =>
    time === null ? null : new Date(time).toLocaleString();
  const models = Object.entries(task.usage?.models ?? {});
  const facts = {
    To: <a href={linkTo('mailboxes', { name: task.to })}>{task.to}</a>,
    Asker: task.asker,
    Tenant: task.tenant ? <a href={linkTo('usage', { tenant: task.tenant })}>{task.tenant}</a> : null,
    Limit: showTenantLimit(task),
    Host: showHost(task),
    Order: task.replace?.order ?? null,
    'Replaced by': task.replacedBy ? <TaskAt address={task.replacedBy} /> : null,
    'Fork of': task.forkOf ? (
      <>
        <TaskAt address={task.forkOf.address} /> before event {task.forkOf.before}
      </>
    ) : null,
    'Copy of': task.copyOf ? <TaskAt address={task.copyOf.address} /> : null,
    Worker: task.worker && (
      <a href={linkTo('tasks', { worker: task.worker, subtasks: 'true' })}>{task.worker}</a>
    ),
    Parent: task.parent && <TaskAt address={task.parent} />,
    Conversation: task.conversation,
    'After turn': task.after === null ? 'none, it starts over' : (task.after ?? null),
    Labels: showLabels(task.labels),
    Attempts: task.attempts,
    Usage: task.usage?.calls ? showUsage(task.usage) : null,
    ...Object.fromEntries(models.map(([model, usage]) => [`Model ${model}`, showUsage(usage)])),
    Budget: showBudget(task),
    Steps: `${exactly(task.steps)}${after < task.steps ? `, of which the page has read ${exactly(after)}` : ''}`,
    Asked: when(task.createdAt),
    Begun: when(task.startedAt),
    Ended: when(task.endedAt),
    Deadline: when(task.deadlineAt),
    Address: <code>{task.address}</code>,
  };
  return (
    <Panel title="Details">
      <div class="inside">
        <Facts facts={facts} />
        {hidden && <HiddenPayload topic={topicOfTarget(task.to)} />}
      </div>
    </Panel>
  );
}

function FailurePanel({ followed, onEvent }: { followed: FollowedTask; onEvent(event: ChosenEvent): void }) {
  const { task, story, hidden } = followed;
  if (!task.error) return null;
  const last = story.timeline.at(-1);
  const failure = last?.kind === 'failed' && !hidden ? (last.data as TaskFailure) : task.error;
  const n = eventOfStop(failure);
  return (
    <Panel title="Failure" tools={<RunAgain followed={followed} />}>
      <div class="inside">
        <Failure failure={failure}>
          <Causes task={task} />
          {n && (
            <Difference key={task.steps} address={task.address} n={n} end={task.steps} onEvent={onEvent} />
          )}
        </Failure>
      </div>
    </Panel>
  );
}

function Payloads({ followed }: { followed: FollowedTask }) {
  const { input, story } = followed;
  const { text } = story;
  const isHidden = followed.hidden === true;
  const last = story.timeline.at(-1);
  return (
    <>
      {last?.kind === 'done' && (
        <Panel title="Result">
          <div class="inside">
            <Body body={last} isHidden={isHidden} />
          </div>
        </Panel>
      )}
      {text && !isHidden && (
        <Panel title="Text">
          <div class="inside">
            {story.isTextCut && <Note>These are the last {exactly(MAX_TEXT)} characters.</Note>}
            <pre class="growing">
              <span>{text.data}</span>
            </pre>
          </div>
        </Panel>
      )}
      <Panel title="Input">
        <div class="inside">
          {input ? <Body body={input} isHidden={isHidden} /> : <Note>The broker no longer has it.</Note>}
        </div>
      </Panel>
    </>
  );
}

function Preview({
  address,
  onEvent,
  onClose,
}: {
  address: string;
  onEvent(event: ChosenEvent): void;
  onClose(): void;
}) {
  const polled = useTask(address);
  return (
    <Dialog title={`Task ${polled.data?.task.id ?? ''}`} onClose={onClose}>
      <Loaded polled={polled}>
        {(followed) => (
          <div class="panels">
            <p>
              <TaskLink task={followed.task} /> <StateBadge state={followed.task.state} />{' '}
              <bdi>{followed.task.to}</bdi> <bdi class="dim">{showWaiting(followed.task, brokerTime())}</bdi>
            </p>
            {!followed.task.error && <Causes task={followed.task} />}
            <OpenQuestion followed={followed} />
            <FailurePanel followed={followed} onEvent={onEvent} />
            <Payloads followed={followed} />
            <Timeline followed={followed} onEvent={onEvent} />
          </div>
        )}
      </Loaded>
    </Dialog>
  );
}

function Details({ followed }: { followed: FollowedTask }) {
  const { address, id, budget, error, waiting } = followed.task;
  const { setSubject } = usePageState();
  useEffect(() => {
    setSubject(id);
    return () => setSubject(null);
  }, [id]);
  const [event, setEvent] = useState<ChosenEvent | null>(null);
  const [opened, setOpened] = useState<string | null>(null);
  const budgetPanel = budget?.name !== undefined && <BudgetOfTask task={followed.task} />;
  const isHeldByBudget = (error?.cause ?? waiting?.reason) === 'budget';
  return (
    <div class="panels">
      <TaskHead followed={followed} />
      <OpenQuestion followed={followed} />
      <FailurePanel followed={followed} onEvent={setEvent} />
      {isHeldByBudget && budgetPanel}
      <RunPanel address={address} onOpen={setOpened} onEvent={setEvent} />
      <div class="halves">
        <div>
          <Payloads followed={followed} />
          <Summary followed={followed} />
          {!isHeldByBudget && budgetPanel}
          {!followed.hidden && <StatesPanel task={address} />}
        </div>
        <div>
          <Timeline followed={followed} onEvent={setEvent} />
        </div>
      </div>
      {opened && <Preview address={opened} onEvent={setEvent} onClose={() => setOpened(null)} />}
      {event && <EventDialog {...event} onClose={() => setEvent(null)} />}
    </div>
  );
}

/** `name` is an address or an id. */
export function Task({ name }: { name: string }) {
  return (
    <Loaded polled={useTask(name)}>
      {(followed) => <Details key={followed.task.createdAt} followed={followed} />}
    </Loaded>
  );
}
