/** The LLM calls of tasks by tenant and model, and the named budgets. */
import { exactly, showDuration } from '../../../../lib/telemetry/format.js';
import {
  sumOfPages,
  type UsageGroup,
  type UsagePage,
  type UsageRow,
} from '../../../../lib/wire/usage-sums.js';
import { ask, brokerTime } from '../api.js';
import { linkTo, useFilter, usePoll, useSettled } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { Choice, Loaded, Note, Panel, Search } from '../parts.js';
import { type Column, numberColumn, Table, textColumn } from '../table.js';
import { Budgets } from './budgets.js';

/** Each poll reads all tasks of the period (ms). */
const INTERVAL = 10_000;
const HOUR = 3_600_000;
const PERIODS: Readonly<Record<string, number>> = {
  'last hour': HOUR,
  'last 7 days': 7 * 24 * HOUR,
  'last 30 days': 30 * 24 * HOUR,
  'all kept tasks': Number.POSITIVE_INFINITY,
};
const GROUPINGS: Readonly<Record<string, readonly UsageGroup[]>> = {
  'by tenant': ['tenant'],
  'by model': ['model'],
  'by target and model': ['to', 'model'],
  'by asker and model': ['asker', 'model'],
};

const NAMES: Readonly<Record<UsageGroup, Column<UsageRow>>> = {
  tenant: {
    title: 'Tenant',
    cell: ({ tenant }) => (tenant ? <a href={linkTo('tasks', { tenant })}>{tenant}</a> : '-'),
    byText: ({ tenant }) => tenant ?? '',
  },
  model: textColumn('Model', '', ({ model }) => model!),
  to: textColumn('Target', '', ({ to }) => to!),
  asker: textColumn('Asker', '', ({ asker }) => asker!),
};

const FIGURES: readonly Column<UsageRow>[] = [
  numberColumn('Calls', '', ({ calls }) => calls, exactly),
  numberColumn('Input', '', ({ input }) => input, exactly),
  numberColumn('Cached', 'minor', ({ cached }) => cached, exactly),
  numberColumn('Output', '', ({ output }) => output, exactly),
  numberColumn('Reasoning', 'minor', ({ reasoning }) => reasoning, exactly),
  numberColumn('Estimated', 'minor', ({ estimated }) => estimated, exactly),
  numberColumn('Time', 'minor', ({ ms }) => ms, showDuration),
];

function Sums({ by, age, tenant }: { by: readonly UsageGroup[]; age: number; tenant: string }) {
  const polled = usePoll(async (signal) => {
    const filter = {
      by: by.join(),
      tenant: tenant || null,
      since: Math.max(0, Math.round(brokerTime() - age)),
    };
    const read = (cursor?: string) =>
      ask<UsagePage>('usage', { ...filter, paged: 'true', cursor: cursor ?? null }, { signal });
    return { rows: await sumOfPages(by, read) };
  }, INTERVAL);
  const names = by.map((group, i) =>
    i === by.length - 1 ? { ...NAMES[group], class: 'wide' } : NAMES[group],
  );
  return (
    <Loaded polled={polled}>
      {({ rows }) => (
        <>
          {rows.completeSince !== undefined && (
            <p class="note">
              The sums may be too low, because the archive has removed tasks. They are complete from{' '}
              {new Date(rows.completeSince).toLocaleString()} on.
            </p>
          )}
          <Table
            columns={[...names, ...FIGURES]}
            rows={rows}
            keyOf={(row) => by.map((group) => row[group]).join('\n')}
            empty="No task of this period has called a model."
          />
        </>
      )}
    </Loaded>
  );
}

export function Usage() {
  const { may } = usePageState();
  const [grouping, setGrouping] = useFilter('by');
  const [period, setPeriod] = useFilter('period');
  const [typed, setTyped] = useFilter('tenant');
  const tenant = useSettled(typed);
  const tools = (
    <>
      <Search label="Tenant" value={typed} onChange={setTyped} />
      <Choice
        label="Rows"
        none="by tenant and model"
        options={Object.keys(GROUPINGS)}
        value={grouping}
        onChange={setGrouping}
      />
      <Choice
        label="Period"
        none="last 24 hours"
        options={Object.keys(PERIODS)}
        value={period}
        onChange={setPeriod}
      />
    </>
  );
  return (
    <>
      <Panel title="Usage" tools={tools}>
        {/* The key drops the old sums, which would stand under the wrong period until the new ones come. */}
        <Sums
          key={`${grouping} ${period} ${tenant}`}
          by={Object.hasOwn(GROUPINGS, grouping) ? GROUPINGS[grouping] : ['tenant', 'model']}
          age={Object.hasOwn(PERIODS, period) ? PERIODS[period] : 24 * HOUR}
          tenant={tenant}
        />
      </Panel>
      {may.readBus && <Budgets tenant={tenant} />}
      <Note>
        A task counts for the time of its submission. Cached tokens are a part of the input, and reasoning is
        a part of the output.
      </Note>
    </>
  );
}
