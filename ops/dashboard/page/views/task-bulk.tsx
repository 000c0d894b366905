/** Retries or cancels all tasks that match the list's filters, after a confirmed count. */
import { useState } from 'preact/hooks';
import {
  type BulkApi,
  type BulkPlan,
  planBulk,
  runBulk,
  showPlan,
  showResult,
} from '../../../../lib/telemetry/bulk.js';
import { counted, exactly } from '../../../../lib/telemetry/format.js';
import type { TaskParameters } from '../../../../lib/telemetry/task-api.js';
import { type BulkAction, statesFor } from '../../../../lib/wire/bulk.js';
import type { TaskPage } from '../../../../lib/wire/task.js';
import { ask } from '../api.js';
import { useOnce } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { ChangeButton, Dialog, Facts, Loaded } from '../parts.js';
import { type Filters, parametersOf } from './task-filters.js';

const VERBS: Readonly<Record<BulkAction, string>> = { retry: 'Retry', cancel: 'Cancel' };

interface BulkChoice {
  readonly action: BulkAction;
  readonly filter: TaskParameters;
}

function bulkApi(signal?: AbortSignal): BulkApi {
  return (action, parameters, body) =>
    ask(`bulk/${action}`, parameters, { method: body ? 'POST' : 'GET', body, signal });
}

/** `filters` count as typed, although the list and its `counts` may not have followed yet. */
export function BulkButtons({
  filters,
  counts,
}: {
  filters: Filters;
  counts: TaskPage['counts'] | undefined;
}) {
  const [choice, setChoice] = useState<BulkChoice | null>(null);
  // The list may hide subtasks by itself. The command line takes them, and the counts have them.
  const filter = { ...parametersOf(filters), subtasks: filters.subtasks === 'false' ? 'false' : '' };
  const button = (action: BulkAction) => {
    const states = statesFor(action, filters.state ? filters.state.split(',') : undefined);
    const only = action === 'cancel' && states[0] === 'failed' ? 'stopped' : states[0];
    return (
      states.some((state) => counts?.[state]) && (
        <ChangeButton
          onClick={() => setChoice({ action, filter: { ...filter, state: filters.state && states.join() } })}
        >
          {VERBS[action]} all {states.length === 1 ? only : 'that match'}
        </ChangeButton>
      )
    );
  };
  return (
    <>
      {button('retry')}
      {button('cancel')}
      {choice && <BulkDialog {...choice} onClose={() => setChoice(null)} />}
    </>
  );
}

function BulkDialog({ action, filter, onClose }: BulkChoice & { onClose(): void }) {
  const { change } = usePageState();
  const [found, setFound] = useState(0);
  const polled = useOnce((signal) => planBulk(bulkApi(signal), action, filter, setFound));
  const [progress, setProgress] = useState<number | null>(null);
  const run = async (plan: BulkPlan): Promise<string> => {
    setProgress(0);
    const result = await runBulk(bulkApi(), plan, {}, setProgress);
    if (result.errors.length > 0) throw new Error(showResult(action, result));
    return showResult(action, result);
  };
  const facts = Object.entries(filter).map(([name, value]) => [
    name,
    value && (name === 'since' || name === 'until')
      ? new Date(Number(value)).toLocaleString()
      : `${value}` || null,
  ]);
  return (
    <Dialog title={`${VERBS[action]} all tasks that match?`} onClose={onClose}>
      <Facts facts={Object.fromEntries(facts)} />
      <Loaded polled={polled}>{(plan) => <p>{showPlan(plan)}</p>}</Loaded>
      {!polled.data && !polled.error && found > 0 && <p>{exactly(found)} found so far.</p>}
      {polled.data && polled.data.targets.length > 0 && (
        <div class="tools">
          {progress !== null && (
            <span>
              <progress value={progress} max={polled.data.targets.length} /> {exactly(progress)} of{' '}
              {exactly(polled.data.targets.length)}. Keep this tab open.
            </span>
          )}
          <ChangeButton
            class={action === 'cancel' ? 'primary danger last' : 'primary last'}
            onClick={() => change(() => run(polled.data!)).then(onClose)}
          >
            {VERBS[action]} {counted(polled.data.targets.length, 'task')}
          </ChangeButton>
        </div>
      )}
    </Dialog>
  );
}
