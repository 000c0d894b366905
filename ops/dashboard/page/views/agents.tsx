/** The agents, with the stuck ones on top. The broker sorts and searches, so the page holds few of them. */
import type { RenderableProps } from 'preact';
import { useRef, useState } from 'preact/hooks';
import type { AgentRecord } from '../../../../lib/client/index.js';
import {
  type ActivityPage,
  type AgentActivity,
  describeTrouble,
  describeWaiting,
  showState,
} from '../../../../lib/telemetry/activity.js';
import { counted, exactly, showCount, showDuration, showRate } from '../../../../lib/telemetry/format.js';
import type { ShownEntry } from '../../../../lib/telemetry/recovery.js';
import { ActionButton } from '../actions.js';
import { ask } from '../api.js';
import { Entry, isAbout, OpenEntries, useOpenEntries } from '../entries.js';
import { linkTo, useFilter, usePoll, useSettled } from '../hooks.js';
import { Overview } from '../overview.js';
import { usePageState } from '../page-state.js';
import { Badge, Dialog, Facts, Loaded, Note, Opener, Panel, Search, type Tone } from '../parts.js';
import { HeldWork, heldByStuck } from '../release.js';
import { type Column, Table, textColumn } from '../table.js';
import { TasksOfWorker } from '../task-links.js';

const INTERVAL = 2000;
const MAX_ROWS = 100;
/** Further agents in trouble show their card on a click. */
const MAX_CARDS = 4;

const TONES: Readonly<Record<ReturnType<typeof showState>, Tone>> = {
  'breaker open': 'bad',
  stuck: 'bad',
  slow: 'warn',
  away: 'plain',
  ok: 'good',
};

/** The rates are per second. They are null until two answers have listed the agent. */
interface Agent extends AgentActivity {
  readonly inRate: number | null;
  readonly outRate: number | null;
}

interface Snapshot extends ActivityPage {
  readonly agents: readonly Agent[];
  readonly at: number;
}

function withRates(page: ActivityPage, last: Snapshot | null): Snapshot {
  const at = performance.now();
  const earlier = new Map(last?.agents.map((agent) => [agent.agentId, agent]));
  const agents = page.agents.map((agent) => {
    const before = earlier.get(agent.agentId);
    // The counts start again with a new session.
    const rateOf = (count: 'received' | 'sent'): number | null =>
      before && agent[count] >= before[count]
        ? (1000 * (agent[count] - before[count])) / (at - last!.at)
        : null;
    return { ...agent, inRate: rateOf('received'), outRate: rateOf('sent') };
  });
  return { ...page, agents, at };
}

function entriesOf(agentId: string, entries: readonly ShownEntry[], isBrief: boolean) {
  const own = entries.filter((entry) => isAbout(entry, 'agent', agentId));
  return own.map((entry) => <Entry key={entry.id} entry={entry} isBrief={isBrief} />);
}

function TroubleCard({
  agent,
  agents,
  onOpen,
  children,
}: RenderableProps<{ agent: Agent; agents: readonly Agent[]; onOpen?: () => void }>) {
  const { agentId, state, holds, moreHeld, handlers } = agent;
  const held = holds.map((publisher) => `${publisher.agentId} on ${publisher.topics.join(', ')}`);
  const facts = {
    Why: `It ${describeTrouble(agent)}.`,
    'Waiting for it': describeWaiting(agent) || 'nothing',
    'Busy with': handlers?.running
      ? `${counted(handlers.running, 'handler')}, the oldest on ${handlers.topic}`
      : null,
    'Holds back': [...held, ...(moreHeld > 0 ? [`${moreHeld} more`] : [])].join('; ') || null,
    Lost: agent.shed > 0 ? counted(agent.shed, 'message') : null,
  };
  return (
    <article class={`card ${state}`} aria-label={agentId}>
      <header>
        <Badge tone={TONES[state]}>{state}</Badge>
        <h3>{onOpen ? <Opener name={agentId} onOpen={onOpen} /> : agentId}</h3>
        <a class="last" href={linkTo('messages', { agent: agentId })}>
          Watch its messages
        </a>
      </header>
      <Facts facts={facts} />
      {agent.tasks.length > 0 && <TasksOfWorker worker={agentId} />}
      {agent.tasks.map((jobs) => (
        <HeldWork key={jobs.mailbox} jobs={jobs} allStuck={heldByStuck(agents)} />
      ))}
      {agent.tasks.length === 0 && (
        <Note>
          It holds no job of a mailbox, so there is no work to give to others.
          {state === 'stuck' && ' If it stays stuck, restart its process.'}
        </Note>
      )}
      {children}
    </article>
  );
}

function AgentDialog(
  props: RenderableProps<{ agentId: string; agents: readonly Agent[]; onClose: () => void }>,
) {
  const { agentId, agents, onClose, children } = props;
  const agent = agents.find((one) => one.agentId === agentId);
  const { data } = usePoll(
    (signal) => ask<{ records: AgentRecord[] }>('agents', { id: agentId }, { signal }),
    INTERVAL,
  );
  // An event stream has no record.
  const record = data?.records[0];
  return (
    <Dialog title={agentId} onClose={onClose}>
      {agent === undefined && <Note>This agent is no longer in the list.</Note>}
      {agent?.trouble && <TroubleCard agent={agent} agents={agents} />}
      {agent && (
        <Facts
          facts={{
            State: showState(agent),
            Type: agent.agentType,
            ...(record && {
              Capabilities: record.capabilities.join(', ') || 'none',
              Busy: record.busy ? 'yes' : 'no',
              Metadata: <code>{JSON.stringify(record.metadata)}</code>,
            }),
            Place: `${agent.node}, shard ${agent.shard}`,
            Received: counted(agent.received, 'message'),
            Sent: counted(agent.sent, 'message'),
            Shed: counted(agent.shed, 'message'),
            Handlers: agent.handlers ? `${exactly(agent.handlers.running)} in flight` : 'not reported',
            'Round trip': showDuration(agent.roundTrip),
          }}
        />
      )}
      {children}
      <div class="tools">
        {(['route-around', 'reset', 'restart'] as const).map((action) => (
          <ActionButton key={action} action={action} on={['agent', agentId]} />
        ))}
        {!agent?.trouble && (
          <a class="last" href={linkTo('messages', { agent: agentId })}>
            Watch its messages
          </a>
        )}
      </div>
    </Dialog>
  );
}

/** A dash for zero lets the figures that matter stand out. */
function figure(
  title: string,
  byNumber: (agent: Agent) => number | null | undefined,
  show: (value: number, agent: Agent) => string,
  look = 'number minor',
): Column<Agent> {
  const cell = (agent: Agent) => {
    const value = byNumber(agent);
    return value ? show(value, agent) : <span class="dim">-</span>;
  };
  return { title, class: look, cell, byNumber };
}

/** The SDK times a handler only from the first time that it looks. */
function showHandlers(running: number, { handlers }: Agent): string {
  return `${running}${handlers?.longest ? ` for ${showDuration(handlers.longest)}` : ''}`;
}

function columnsOf(open: (agentId: string) => void): Column<Agent>[] {
  return [
    {
      title: 'Agent',
      class: 'wide',
      cell: ({ agentId }) => <Opener name={agentId} onOpen={() => open(agentId)} />,
      byText: ({ agentId }) => agentId,
    },
    { title: 'State', cell: (agent) => <Badge tone={TONES[showState(agent)]}>{showState(agent)}</Badge> },
    textColumn('Type', 'minor', ({ agentType }) => agentType),
    textColumn('Node', 'minor', ({ node }) => node),
    figure('Received', ({ inRate }) => inRate, showRate, 'number'),
    figure('Sent', ({ outRate }) => outRate, showRate, 'number'),
    {
      title: 'Waiting',
      class: 'number minor',
      cell: (agent) => describeWaiting(agent) || <span class="dim">-</span>,
    },
    figure('Shed', ({ shed }) => shed, showCount),
    figure('Handlers', ({ handlers }) => handlers?.running, showHandlers),
    figure('Unanswered', ({ unanswered }) => unanswered, showCount),
    figure('Round trip', ({ roundTrip }) => roundTrip, showDuration),
  ];
}

export function Agents() {
  const { changes } = usePageState();
  const [text, setText] = useFilter('search');
  const search = useSettled(text);
  const [opened, open] = useState<string | null>(null);
  const last = useRef<Snapshot | null>(null);
  const polled = usePoll(
    async (signal) => {
      const page = await ask<ActivityPage>('activity', { search, limit: MAX_ROWS }, { signal });
      last.current = withRates(page, last.current);
      return last.current;
    },
    INTERVAL,
    [search, changes],
  );
  const agents = polled.last?.agents ?? [];
  // Agents that are only late for a moment get no card, or the page would jump with each answer.
  const troubled = (polled.data?.agents ?? [])
    .filter(({ state, trouble }) => state === 'stuck' || trouble === 'holding')
    .slice(0, MAX_CARDS);
  const entries = useOpenEntries();
  const withoutCard = entries.filter(
    (entry) => !troubled.some(({ agentId }) => isAbout(entry, 'agent', agentId)),
  );

  return (
    <>
      <Overview activity={polled.data} />
      <OpenEntries entries={withoutCard} />
      {troubled.length > 0 && (
        <section class="cards" aria-label="Agents in trouble">
          {troubled.map((agent) => (
            <TroubleCard key={agent.agentId} agent={agent} agents={agents} onOpen={() => open(agent.agentId)}>
              {entriesOf(agent.agentId, entries, true)}
            </TroubleCard>
          ))}
        </section>
      )}
      <Panel
        title="Agents"
        tools={<Search label="Search by id, type or node" value={text} onChange={setText} />}
      >
        <Loaded polled={polled}>
          {({ matched, missing }) => (
            <>
              <Table
                columns={columnsOf(open)}
                rows={agents}
                keyOf={({ agentId }) => agentId}
                empty={`No agent ${search ? 'matches' : 'is connected'}${missing.length > 0 ? ' on the shards that answered' : ''}.`}
              />
              {matched > agents.length && (
                <Note>
                  These are the first {agents.length} of {counted(matched, 'agent')}, the worst on top. A
                  column sorts only these. Search to find another.
                </Note>
              )}
            </>
          )}
        </Loaded>
      </Panel>
      {opened !== null && (
        <AgentDialog agentId={opened} agents={agents} onClose={() => open(null)}>
          {entriesOf(opened, entries, false)}
        </AgentDialog>
      )}
    </>
  );
}
