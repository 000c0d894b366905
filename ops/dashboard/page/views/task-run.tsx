/** A task and all below it, on one time axis. */
import { useState } from 'preact/hooks';
import { showDuration } from '../../../../lib/telemetry/format.js';
import {
  ROWS_PER_TASK,
  type RunRow,
  timesOf,
  titleOf,
  type Waterfall,
} from '../../../../lib/telemetry/run.js';
import { Badge, Loaded, Opener, Panel } from '../parts.js';
import { StateBadge } from '../task-links.js';
import { useRun } from '../tasks.js';
import { Calls } from './task-calls.js';
import type { ChosenEvent } from './task-timeline.js';

const LEGEND = {
  waiting: 'waiting',
  working: 'working',
  model: 'model call',
  asking: 'question',
  failed: 'failed',
};

/** A click on these rows shows the event alone, and on others the whole task. */
const EVENT_TITLES: Partial<Record<RunRow['kind'], string>> = {
  'model call': 'Model call',
  tool: 'Tool',
  checkpoint: 'Checkpoint',
};

interface Handlers {
  onOpen(address: string): void;
  onEvent(event: ChosenEvent): void;
  onLimit(address: string, limit: number): void;
}

function Row({ row, axis, onOpen, onEvent, onLimit }: Handlers & { row: RunRow; axis: Waterfall }) {
  const { address, kind, name, depth, shown, record } = row;
  // The counts of the first row stand above the table.
  const note = [depth > 0 && row.subtasks, row.note].filter(Boolean).join(' · ');
  const percent = (ms: number): string => `${(100 * Math.max(0, ms)) / (axis.to - axis.from)}%`;
  const [waited, worked] = timesOf(row);
  const open = (): void => {
    if (kind === 'more') onLimit(address, shown! + ROWS_PER_TASK);
    else if (kind in EVENT_TITLES) onEvent({ address, n: row.n!, title: `${EVENT_TITLES[kind]} ${name}` });
    else onOpen(address);
  };
  return (
    <tr
      class={
        row.isSlow ? 'slow' : kind === 'task' ? undefined : kind === 'model call' ? 'step call-row' : 'step'
      }
    >
      <td>
        <div class="branch" style={{ marginLeft: `${12 * depth}px` }}>
          {kind === 'task' && shown !== undefined && (
            <button
              type="button"
              class="fold"
              aria-label={`Rows of ${name}`}
              aria-expanded={shown > 0}
              onClick={() => onLimit(address, shown > 0 ? 0 : ROWS_PER_TASK)}
            >
              {shown > 0 ? '▾' : '▸'}
            </button>
          )}
          <Opener name={titleOf(row)} onOpen={open} />
          {row.differs && <Badge tone="bad">differs</Badge>}
        </div>
      </td>
      <td class="minor" title={note || undefined}>
        {record ? <StateBadge state={record.state} /> : kind === 'task' && 'unknown'}{' '}
        <bdi class="dim">{note}</bdi>
      </td>
      <td class="number minor dim">{waited}</td>
      <td class="number">{worked}</td>
      <td>
        <button type="button" class="track" tabIndex={-1} aria-hidden="true" onClick={open}>
          {row.spans.map(({ phase, from, to }, i) => (
            <i
              key={i}
              data-phase={phase}
              title={`${LEGEND[phase]}, ${showDuration(to - from)}`}
              style={{ left: percent(from - axis.from), width: percent(to - from) }}
            />
          ))}
        </button>
      </td>
    </tr>
  );
}

function Chart({ waterfall, ...handlers }: Handlers & { waterfall: Waterfall }) {
  const { rows, calls, from, to } = waterfall;
  const [slow] = rows.filter(({ isSlow }) => isSlow).sort((a, b) => a.depth - b.depth);
  const [waited, worked] = slow ? timesOf(slow) : [];
  return (
    <>
      {rows[0].subtasks && (
        <p class="subtasks">
          Subtasks: <strong>{rows[0].subtasks}</strong>
        </p>
      )}
      {slow && (
        <p class="slowest">
          Slowest: <Opener name={slow.name} onOpen={() => handlers.onOpen(slow.address)} /> worked{' '}
          {worked || '0 ms'}, waited {waited || '0 ms'}
        </p>
      )}
      <Calls
        calls={calls}
        onOpen={({ task: { address }, n, name, model }) =>
          n === undefined
            ? handlers.onOpen(address)
            : handlers.onEvent({ address, n, title: `Model call ${name || model}` })
        }
      />
      <div class="waterfall">
        <table>
          <thead>
            <tr>
              <th>Task or step</th>
              <th class="minor">State</th>
              <th class="number minor">Waited</th>
              <th class="number">Worked</th>
              <th>
                <div class="axis">
                  <span>0</span>
                  <span class="minor">{showDuration((to - from) / 2)}</span>
                  <span>{showDuration(to - from)}</span>
                </div>
              </th>
            </tr>
          </thead>
          <tbody>
            {rows.map((row) => (
              <Row key={`${row.address} ${row.n ?? row.kind}`} row={row} axis={waterfall} {...handlers} />
            ))}
          </tbody>
        </table>
      </div>
    </>
  );
}

export function RunPanel({ address, ...handlers }: Omit<Handlers, 'onLimit'> & { address: string }) {
  const [limits, setLimits] = useState<Readonly<Record<string, number>>>({});
  const onLimit = (task: string, limit: number): void => setLimits({ ...limits, [task]: limit });
  const legend = Object.entries(LEGEND).map(([phase, name]) => (
    <span key={phase} class="phase dim">
      <i data-phase={phase} /> {name}
    </span>
  ));
  return (
    <Panel title="Run" tools={legend}>
      <Loaded polled={useRun(address, limits)}>
        {(waterfall) => <Chart waterfall={waterfall} onLimit={onLimit} {...handlers} />}
      </Loaded>
    </Panel>
  );
}
