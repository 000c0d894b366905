/** The named budgets: all of them, or that of one task. An admin of all topics can change their limits. */
import { useState } from 'preact/hooks';
import { counted, exactly, showPercent } from '../../../../lib/telemetry/format.js';
import type { BudgetPage, NamedBudget } from '../../../../lib/wire/budget.js';
import { ownerOf, type TaskRecord } from '../../../../lib/wire/task.js';
import { ask } from '../api.js';
import { usePoll } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { usePages } from '../pages.js';
import { Badge, ChangeButton, Dialog, Facts, Loaded, Panel } from '../parts.js';
import { type Column, Table } from '../table.js';
import { pathOf } from '../tasks.js';

/** Milliseconds. */
const INTERVAL = 3000;

const leftOf = ({ tokens, used }: NamedBudget): number => Math.max(0, tokens - used);
const pathOfBudget = (name: string): string => `budgets/${encodeURIComponent(name)}`;

function State({ budget }: { budget: NamedBudget }) {
  if (budget.spent ?? leftOf(budget) === 0) return <Badge tone="bad">spent</Badge>;
  const part = leftOf(budget) / budget.tokens;
  return <Badge tone={part < 0.1 ? 'warn' : 'good'}>{showPercent(part)} left</Badge>;
}

function ChangeLimit({
  budget: { name, owner, tokens, used },
  label,
}: {
  budget: NamedBudget;
  label: string;
}) {
  const { change } = usePageState();
  const [isAsked, setAsked] = useState(false);
  const set = async (form: HTMLFormElement | null): Promise<string> => {
    const limit = Number(new FormData(form!).get('tokens'));
    await ask(pathOfBudget(name), { owner, tokens: limit }, { method: 'POST' });
    setAsked(false);
    return `The limit of ${name} is ${counted(limit, 'token')}.`;
  };
  return (
    <>
      <ChangeButton onClick={() => setAsked(true)}>{label}</ChangeButton>
      {isAsked && (
        <Dialog title={`The limit of ${name}`} onClose={() => setAsked(false)}>
          <form>
            <p>
              Its tasks have used {exactly(used)} of {counted(tokens, 'token')}. The new limit holds until{' '}
              {owner} changes the limit in its submissions. Tasks that have failed do not run again by
              themselves.
            </p>
            <label>
              Limit of tokens
              <input type="number" name="tokens" min={0} defaultValue={`${tokens}`} required />
            </label>
            <ChangeButton type="submit" class="primary last" onClick={(form) => change(() => set(form))}>
              Set the limit
            </ChangeButton>
          </form>
        </Dialog>
      )}
    </>
  );
}

const COLUMNS: readonly Column<NamedBudget>[] = [
  { title: 'Budget', class: 'wide', cell: ({ name }) => name },
  { title: 'Tenant', class: 'minor', cell: ({ tenant }) => tenant ?? '-' },
  { title: 'Owner', class: 'minor', cell: ({ owner }) => owner },
  { title: 'Limit', class: 'number minor', cell: ({ tokens }) => exactly(tokens) },
  { title: 'Used', class: 'number minor', cell: ({ used }) => exactly(used) },
  { title: 'Reserved', class: 'number minor', cell: ({ reserved }) => exactly(reserved) },
  { title: 'Left', class: 'number', cell: (budget) => exactly(leftOf(budget)) },
  { title: 'State', cell: (budget) => <State budget={budget} /> },
  { title: 'Change', cell: (budget) => <ChangeLimit budget={budget} label="Limit…" /> },
];

export function Budgets({ tenant }: { tenant: string }) {
  const { polled, buttons } = usePages<BudgetPage>('budgets', { tenant });
  return (
    <Panel title="Named budgets" tools={buttons}>
      <Loaded polled={polled}>
        {({ budgets }) => (
          <Table
            columns={COLUMNS}
            rows={budgets}
            keyOf={({ name, owner }) => `${name}\n${owner}`}
            empty="No task has named a budget."
          />
        )}
      </Loaded>
    </Panel>
  );
}

/** A budget belongs to the owner of the topmost task. */
async function readBudgetOf(task: TaskRecord, signal: AbortSignal): Promise<{ budget: NamedBudget }> {
  if (task.parent === null)
    return ask(pathOfBudget(task.budget!.name!), { owner: ownerOf(task) }, { signal });
  return readBudgetOf((await ask<{ task: TaskRecord }>(pathOf(task.parent), {}, { signal })).task, signal);
}

/** `task` must have a named budget. */
export function BudgetOfTask({ task }: { task: TaskRecord }) {
  const { changes } = usePageState();
  const polled = usePoll((signal) => readBudgetOf(task, signal), INTERVAL, [changes, task.state]);
  const budget = polled.data?.budget;
  return (
    <Panel
      title={`Budget ${task.budget!.name}`}
      tools={budget && <ChangeLimit budget={budget} label="Change the limit" />}
    >
      <Loaded polled={polled}>
        {({ budget }) => (
          <div class="inside">
            <Facts
              facts={{
                Limit: counted(budget.tokens, 'token'),
                Used: exactly(budget.used),
                Reserved: budget.reserved > 0 ? exactly(budget.reserved) : null,
                Left: (
                  <>
                    {exactly(leftOf(budget))} <State budget={budget} />
                  </>
                ),
              }}
            />
          </div>
        )}
      </Loaded>
    </Panel>
  );
}
