/** The buttons that run a failed or cancelled task again, with the options of `flowbus task retry`. */
import { useState } from 'preact/hooks';
import { idOfRetry } from '../../../../lib/telemetry/bulk.js';
import { HOST_GONE_PREFIX, isStopped } from '../../../../lib/wire/stops.js';
import { callsForCleanUps, canRunAgain, type TaskRecord } from '../../../../lib/wire/task.js';
import { MAX_TREE, tokensLeft } from '../../../../lib/wire/usage.js';
import { ask, type Parameters } from '../api.js';
import { usePageState } from '../page-state.js';
import { ChangeButton, Dialog, Note } from '../parts.js';
import { type FollowedTask, pathOf } from '../tasks.js';

async function runAgain({ address, id, steps }: TaskRecord, options: Parameters): Promise<string> {
  const parameters = { ...options, id: idOfRetry(steps) };
  const { duplicate } = await ask<{ duplicate?: boolean }>(pathOf(address, '/retry'), parameters, {
    method: 'POST',
  });
  return duplicate ? `${id} was already retried after this failure.` : `${id} will run again.`;
}

const mustStartOver = ({ task, story }: FollowedTask): boolean => story.hasCleanUp && callsForCleanUps(task);

/** The retry that is likely to succeed. It doubles only the task's own limits, and only if one is reached. */
function usualRetryOf(followed: FollowedTask): { label: string; options: Parameters } {
  if (mustStartOver(followed)) return { label: 'Run again from the start', options: { fresh: 'true' } };
  const { task } = followed;
  const { name, tokens, tasks } = task.budget ?? {};
  const options = {
    budgetTokens: tokens ? 2 * tokens : null,
    budgetTasks: tasks ? Math.min(2 * tasks, MAX_TREE) : null,
  };
  const isReached = (tokens && tokensLeft(task) <= 0) || (tasks && (task.usage?.tasks ?? 0) >= tasks);
  if (task.error?.cause !== 'budget' || !isReached) return { label: 'Run again', options: {} };
  return { label: `Run again with twice the ${name && !tokens ? 'subtasks' : 'budget'}`, options };
}

function RetryDialog({ followed, onClose }: { followed: FollowedTask; onClose(): void }) {
  const { change } = usePageState();
  const { task } = followed;
  const { budget = {}, parent, sticky } = task;
  const isCleanedUp = mustStartOver(followed);
  const submit = (form: HTMLFormElement | null): Promise<void> => {
    const options = Object.fromEntries(new FormData(form!)) as Parameters;
    return change(() => runAgain(task, options)).then(onClose);
  };
  const flag = (name: string, label: string, isNeeded = false) => (
    <label class="check">
      <input type="checkbox" name={name} value="true" defaultChecked={isNeeded} required={isNeeded} /> {label}
    </label>
  );
  const limit = (name: string, label: string, now: number | undefined) => (
    <label>
      {label}
      <input type="number" name={name} min={0} placeholder={now === undefined ? 'unchanged' : `${now}`} />
    </label>
  );
  const isShared = budget.name !== undefined && parent === null;
  return (
    <Dialog title={`Run ${task.id} again`} onClose={onClose}>
      <form>
        <Note>
          {isCleanedUp
            ? 'Its clean-up was submitted, so it can only start over.'
            : 'A durable task keeps its finished steps, and its failed ones if it has acted on their errors.'}
        </Note>
        {flag('fresh', 'Start over: repeat every step, tool and model call', isCleanedUp)}
        {flag('failedSteps', 'Repeat all failed steps, even if it has acted on their errors')}
        {sticky && flag('elsewhere', `Let another host take it if ${sticky.host} has no worker`)}
        {limit(
          'budgetTokens',
          isShared ? `Limit of tokens for all tasks of ${budget.name}` : 'Limit of tokens',
          budget.tokens,
        )}
        {limit('budgetTasks', 'Limit of subtasks', budget.tasks)}
        <ChangeButton type="submit" class="primary last" onClick={submit}>
          Run it
        </ChangeButton>
      </form>
    </Dialog>
  );
}

export function RunAgain({ followed }: { followed: FollowedTask }) {
  const { change } = usePageState();
  const [isAsked, setAsked] = useState(false);
  const { task } = followed;
  if (!canRunAgain(task.state)) return null;
  const { label, options } = usualRetryOf(followed);
  return (
    <>
      <ChangeButton onClick={() => setAsked(true)}>Other retries…</ChangeButton>
      {isStopped(task) && task.error!.message.startsWith(HOST_GONE_PREFIX) && (
        <ChangeButton onClick={() => change(() => runAgain(task, { elsewhere: 'true' }))}>
          Run on another host
        </ChangeButton>
      )}
      <ChangeButton class="primary last" onClick={() => change(() => runAgain(task, options))}>
        {label}
      </ChangeButton>
      {isAsked && <RetryDialog followed={followed} onClose={() => setAsked(false)} />}
    </>
  );
}
