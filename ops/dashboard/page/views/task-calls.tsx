/** Names the costliest model call of a run, and lists all in a dialog. */
import { useState } from 'preact/hooks';
import { counted, exactly, showDuration } from '../../../../lib/telemetry/format.js';
import type { RunCall } from '../../../../lib/telemetry/run.js';
import { Dialog, Opener } from '../parts.js';
import { type Column, numberColumn, Table, textColumn } from '../table.js';

const tokensOf = ({ input, output }: RunCall): number => input + output;
const nameOf = ({ name, n }: RunCall): string => name || `event ${n}`;

/** `calls` has the costliest first. */
export function Calls({ calls, onOpen }: { calls: readonly RunCall[]; onOpen(call: RunCall): void }) {
  const [isListed, setListed] = useState(false);
  if (calls.length < 2) return null;
  const opener = (call: RunCall) => <Opener name={nameOf(call)} onOpen={() => onOpen(call)} />;
  const hasSubtasks = calls.some(({ task }) => task.address !== calls[0].task.address);
  const columns: Column<RunCall>[] = [
    { title: 'Call', class: 'wide', cell: opener, byText: nameOf },
    ...(hasSubtasks ? [textColumn<RunCall>('Task', '', ({ task }) => task.id)] : []),
    textColumn('Model', 'minor', ({ model }) => model),
    numberColumn(
      'Event',
      'minor',
      ({ n }) => n,
      (n) => n,
    ),
    numberColumn('Tokens', '', tokensOf, exactly),
    numberColumn('Input', 'minor', ({ input }) => input, exactly),
    numberColumn('Output', 'minor', ({ output }) => output, exactly),
    numberColumn('Time', '', ({ ms = 0 }) => ms, showDuration),
  ];
  return (
    <>
      <p class="slowest">
        Costliest: {opener(calls[0])} {counted(tokensOf(calls[0]), 'token')}
        <button type="button" onClick={() => setListed(true)}>
          All model calls
        </button>
      </p>
      {isListed && (
        <Dialog title="Model calls, the costliest first" class="large" onClose={() => setListed(false)}>
          <Table columns={columns} rows={calls} keyOf={({ task, n }) => `${task.address} ${n}`} empty="" />
        </Dialog>
      )}
    </>
  );
}
