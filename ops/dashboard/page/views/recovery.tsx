/** The five actions, the agents that keep failing, and the record of recovery, newest first. */
import type { FailurePattern, RecoveryMode, RecoveryPage } from '../../../../lib/telemetry/recovery.js';
import { ActionButton } from '../actions.js';
import { Entry } from '../entries.js';
import { useFilter, useSettled } from '../hooks.js';
import { usePages } from '../pages.js';
import { Loaded, Opener, Panel, Search } from '../parts.js';
import { type Column, Table } from '../table.js';
import { showTime } from '../text.js';

const MODES: Readonly<Record<RecoveryMode, string>> = {
  propose: 'The bus proposes, and you approve.',
  auto: 'The bus acts by itself.',
  off: 'The bus makes no plans and no forecasts.',
};

function columnsOf(show: (agentId: string) => void): Column<FailurePattern>[] {
  return [
    { title: 'Agent', cell: ({ agentId }) => <Opener name={agentId} onOpen={() => show(agentId)} /> },
    { title: 'Failures', class: 'number', cell: ({ failures }) => failures },
    { title: 'Since', class: 'minor', cell: ({ since }) => showTime(since) },
    { title: 'The last time', class: 'wide wrap', cell: ({ why }) => why },
  ];
}

export function Recovery() {
  const [agent, setAgent] = useFilter('agent');
  const [open, setOpen] = useFilter('open');
  const filter = { agent: useSettled(agent), open };
  const { polled, buttons } = usePages<RecoveryPage>('recovery', filter);
  const { mode, patterns = [] } = polled.data ?? {};
  const actions = (['route-around', 'reset', 'restart', 'scale', 'emergency'] as const).map((action) => (
    <ActionButton key={action} action={action} />
  ));
  const tools = (
    <>
      <Search label="Agent id" value={agent} onChange={setAgent} />
      <button type="button" aria-pressed={open === 'true'} onClick={() => setOpen(open ? '' : 'true')}>
        Only open
      </button>
      {buttons}
    </>
  );
  return (
    <>
      <Panel title={mode ? MODES[mode] : 'Recovery'} tools={actions} />
      {patterns.length > 0 && (
        <Panel title="Repeated failures">
          <Table columns={columnsOf(setAgent)} rows={patterns} keyOf={({ agentId }) => agentId} empty="" />
        </Panel>
      )}
      <Panel title="Record" tools={tools}>
        <Loaded polled={polled}>
          {({ entries }) =>
            entries.length > 0 ? (
              entries.map((entry) => <Entry key={entry.id} entry={entry} />)
            ) : (
              <p class="empty">
                {filter.agent || filter.open ? 'No entry matches.' : 'The record is empty.'}
              </p>
            )
          }
        </Loaded>
      </Panel>
    </>
  );
}
