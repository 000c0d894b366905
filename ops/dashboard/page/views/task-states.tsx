/** The shared states of a task's tree. The panel is absent unless there are any that the token may read. */

import { useState } from 'preact/hooks';
import { exactly } from '../../../../lib/telemetry/format.js';
import { isEncryptedValue } from '../../../../lib/telemetry/model-call-reader.js';
import type { StateSummary } from '../../../../lib/wire/state.js';
import { ask, askExactly } from '../api.js';
import { usePoll } from '../hooks.js';
import { Choice, Facts, Loaded, Note, Panel } from '../parts.js';
import { type JsonBody, textOf } from '../task-story.js';
import { ENCRYPTED } from '../text.js';

/** Milliseconds. */
const INTERVAL = 2000;
const MAX_SHOWN = 100;
/** UTF-16 units. */
const MAX_VALUE = 500;

interface Page {
  readonly entries: readonly (JsonBody & { readonly key: string })[];
}

function Entries({ task, state: { name, entries: count } }: { task: string; state: StateSummary }) {
  const path = `states/${encodeURIComponent(name)}`;
  const polled = usePoll((signal) => askExactly<Page>(path, { task }, { signal }), INTERVAL, [task, name]);
  return (
    <Loaded polled={polled}>
      {({ entries }) => {
        const shown = entries.slice(0, MAX_SHOWN).toSorted((a, b) => (a.key < b.key ? -1 : 1));
        return (
          <>
            <Facts facts={Object.fromEntries(shown.map((entry) => [entry.key, showValue(entry)]))} />
            {shown.length < count && (
              <Note>
                These are {shown.length} of {exactly(count)} entries. "flowbus state show" prints all.
              </Note>
            )}
          </>
        );
      }}
    </Loaded>
  );
}

function showValue(entry: JsonBody): string {
  const text = isEncryptedValue(entry) ? ENCRYPTED : textOf(entry);
  return text.length > MAX_VALUE ? `${text.slice(0, MAX_VALUE)}…` : text;
}

export function StatesPanel({ task }: { task: string }) {
  const load = (signal: AbortSignal) => ask<{ states: StateSummary[] }>('states', { task }, { signal });
  const states = usePoll(load, INTERVAL, [task]).data?.states ?? [];
  const [chosen, choose] = useState('');
  const state = states.find(({ name }) => name === chosen) ?? states.at(0);
  if (state === undefined) return null;
  const names = states.map(({ name }) => name);
  return (
    <Panel
      title="Shared state"
      tools={<Choice label="State" value={state.name} onChange={choose} options={names} />}
    >
      <div class="inside">
        <Entries key={state.name} task={task} state={state} />
      </div>
    </Panel>
  );
}
