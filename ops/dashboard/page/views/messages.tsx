/** A live sample of the messages, by topic, agent and lane. */
import { useRef, useState } from 'preact/hooks';
import { showBytes, showCount, showPercent } from '../../../../lib/telemetry/format.js';
import { REPLY_PREFIX } from '../../../../lib/topics/topic.js';
import { LANES } from '../../../../lib/wire/frame.js';
import { GuardedButton } from '../clicks.js';
import { useFilter, useSettled } from '../hooks.js';
import { Badge, Choice, Missing, Note, Opener, Panel, Problem, Search } from '../parts.js';
import { type Column, Table } from '../table.js';
import { type Seen, useTap } from '../tap.js';
import { showClock } from '../text.js';
import { Conversation, type Followed, followedFrom, useRelated } from './conversation.js';
import { MessageDialog } from './message.js';

const MAX_ROWS = 50;
const MAX_PORTIONS = 6;
/** On a touch screen, `:hover` stays on the last element that was tapped. */
const HELD = `.opener:focus-visible${matchMedia('(hover: hover)').matches ? ', tbody:hover, li:hover' : ''}`;

/** The most frequent values among the latest messages. A click makes one the filter. */
function Portions({
  title,
  values,
  onPick,
}: {
  title: string;
  values: string[];
  onPick: (value: string) => void;
}) {
  const counts = new Map<string, number>();
  for (const value of values) counts.set(value, (counts.get(value) ?? 0) + 1);
  const most = [...counts].sort((a, b) => b[1] - a[1]).slice(0, MAX_PORTIONS);
  return (
    <Panel title={title}>
      {most.length === 0 && <Note>None yet.</Note>}
      <ul class="shares">
        {most.map(([value, count]) => (
          <li key={value} style={{ '--share': `${(100 * count) / values.length}%` }}>
            <Opener name={value} onOpen={() => onPick(value)} />
            <span class="dim">{showPercent(count / values.length)}</span>
          </li>
        ))}
      </ul>
    </Panel>
  );
}

function columnsOf(open: (message: Seen) => void): Column<Seen>[] {
  return [
    { title: 'Time', class: 'minor dim', cell: ({ time }) => showClock(time) },
    { title: 'Topic', class: 'wide', cell: (one) => <Opener name={one.topic} onOpen={() => open(one)} /> },
    { title: 'From', cell: ({ from }) => from },
    { title: 'Lane', class: 'minor', cell: ({ lane }) => lane },
    { title: 'Delivery', class: 'minor', cell: ({ assured }) => (assured ? 'assured' : 'live') },
    { title: 'Size', class: 'number', cell: ({ size }) => showBytes(size) },
  ];
}

const patternOf = ({ topic }: Seen): string => (topic.startsWith(REPLY_PREFIX) ? `${REPLY_PREFIX}**` : topic);

export function Messages() {
  const [pattern, setPattern] = useFilter('pattern');
  const [agent, setAgent] = useFilter('agent');
  const [lane, setLane] = useFilter('lane');
  const [isPaused, setPaused] = useState(false);
  const [opened, open] = useState<Seen | null>(null);
  const [followed, follow] = useState<Followed | null>(null);
  const filter = { pattern: useSettled(pattern), agent: useSettled(agent), lane };
  const isIdle = isPaused || followed !== null;
  const tapped = useTap(filter, isIdle);

  // Nobody can hit a moving row. So the rows stand still under the pointer, the keyboard's focus or a dialog.
  const list = useRef<HTMLDivElement>(null);
  const shown = useRef(tapped.messages);
  const isHeld = opened !== null || !!list.current?.querySelector(HELD);
  if (!isHeld || tapped.messages.length === 0) shown.current = tapped.messages;
  const [, redraw] = useState({});
  const related = useRelated(filter, [...shown.current, ...tapped.messages], isIdle);

  if (followed !== null) return <Conversation followed={followed} onLeave={() => follow(null)} />;

  const state = isPaused ? 'paused' : !tapped.isOpen ? 'connecting' : isHeld ? 'held' : 'live';
  const tools = (
    <>
      <Badge tone={state === 'live' ? 'good' : 'plain'}>{state}</Badge>
      <Search label="Topic pattern" value={pattern} onChange={setPattern} />
      <Search label="Agent" value={agent} onChange={setAgent} />
      <Choice label="Lane" value={lane} onChange={setLane} options={LANES} none="All lanes" />
      <GuardedButton onClick={() => setPaused(!isPaused)}>{isPaused ? 'Resume' : 'Pause'}</GuardedButton>
    </>
  );
  const messages = shown.current;
  return (
    <div class="split" ref={list} onPointerOut={() => redraw({})} onFocusOut={() => redraw({})}>
      <Panel title="Live messages" tools={tools}>
        <Problem error={tapped.error} />
        <Missing names={tapped.missing} />
        {tapped.leftOut > 0 && (
          <Note>
            This is a sample. It has left out {showCount(tapped.leftOut)} messages. Filter to see more of
            yours.
          </Note>
        )}
        <Table
          columns={columnsOf(open)}
          rows={messages.slice(-MAX_ROWS).reverse()}
          keyOf={({ key }) => key}
          empty="New messages appear here as they are published."
        />
      </Panel>
      <aside>
        <Portions title="Topics" values={messages.map(patternOf)} onPick={setPattern} />
        <Portions title="Senders" values={messages.map(({ from }) => from)} onPick={setAgent} />
        <Portions title="Lanes" values={messages.map((one) => one.lane)} onPick={setLane} />
      </aside>
      {opened && (
        <MessageDialog
          message={opened}
          onClose={() => open(null)}
          onFollow={() => {
            follow(followedFrom(opened, [...messages, ...tapped.messages, ...related]));
            open(null);
          }}
        />
      )}
    </div>
  );
}
