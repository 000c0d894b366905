/** The filters of the list of tasks. Their names are the parameters of `GET /v1/tasks`. */
import { useState } from 'preact/hooks';
import type { TaskParameters } from '../../../../lib/telemetry/task-api.js';
import { Search } from '../parts.js';

export type Filters = Readonly<Record<string, string>>;

const USUAL = { id: 'Task id', capability: 'Capability', worker: 'Worker', error: 'Error text' };
const FURTHER = {
  idPrefix: 'Id begins with',
  agent: 'To agent',
  asker: 'Asker',
  tenant: 'Tenant',
  conversation: 'Conversation',
  label: 'Labels: a=1, b=2',
  parent: 'Parent address',
};
const TIMES = { since: 'Since', until: 'Until' };
const SWITCHES = { subtasks: 'Subtasks', history: 'Whole history' };

export function filtersOf(query: URLSearchParams): Filters {
  const names = ['state', ...Object.keys({ ...USUAL, ...FURTHER, ...TIMES, ...SWITCHES })];
  return Object.fromEntries(names.map((name) => [name, query.getAll(name).join(', ')]));
}

/** Until the reader chooses, only the list of all states leaves subtasks out. A state lists what its button counts. */
function listsSubtasks({ subtasks, state, parent }: Filters): boolean {
  return (subtasks ? subtasks === 'true' : state !== '') || parent.trim() !== '';
}

export function parametersOf(filters: Filters): TaskParameters {
  const { label, history, ...others } = filters;
  return {
    ...Object.fromEntries(Object.entries(others).map(([name, value]) => [name, value.trim()])),
    label: label.trim() ? label.trim().split(/,\s*(?=[^,=]+=)/) : [],
    subtasks: listsSubtasks(filters) ? '' : 'false',
    history: history === 'true' ? history : '',
  };
}

/** The value of a `datetime-local` field. */
function localTimeOf(ms: string): string {
  const date = new Date(Number(ms || Number.NaN));
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toJSON()?.slice(0, 16) ?? '';
}

export function FilterFields({ filters, set }: { filters: Filters; set(name: string, value: string): void }) {
  // A filter in use is never hidden.
  const [isWide, setWide] = useState(Object.keys({ ...FURTHER, ...TIMES }).some((name) => filters[name]));
  return (
    <div class={isWide ? 'tools bar filters' : 'tools bar filters few'}>
      {Object.entries({ ...USUAL, ...(isWide && FURTHER) }).map(([name, label]) => (
        <Search key={name} label={label} value={filters[name]} onChange={(value) => set(name, value)} />
      ))}
      {Object.entries(isWide ? TIMES : {}).map(([name, label]) => (
        <label key={name}>
          {label}
          <input
            type="datetime-local"
            defaultValue={localTimeOf(filters[name])}
            onChange={({ currentTarget: { value } }) => set(name, value && `${Date.parse(value)}`)}
          />
        </label>
      ))}
      {Object.entries(SWITCHES).map(([name, label]) => (
        <label
          key={name}
          class={name === 'history' && !isWide && filters.history !== 'true' ? 'minor' : undefined}
        >
          <input
            type="checkbox"
            checked={name === 'subtasks' ? listsSubtasks(filters) : filters[name] === 'true'}
            onChange={({ currentTarget }) => set(name, `${currentTarget.checked}`)}
          />
          {label}
        </label>
      ))}
      {!isWide && (
        <button type="button" onClick={() => setWide(true)}>
          More filters
        </button>
      )}
    </div>
  );
}
