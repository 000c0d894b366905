/** Retries or cancels all tasks that match the list's filters, after a confirmed count. */
import { useState } from 'preact/hooks';
import {
  type BulkAction,
  type BulkPlan,
  planBulk,
  runBulk,
  showPlan,
  showResult,
} from '../../../../lib/telemetry/bulk.js';
import { counted, exactly } from '../../../../lib/telemetry/format.js';
import type { TaskParameters } from '../../../../lib/telemetry/task-api.js';
import { useOnce } from '../hooks.js';
import { usePageState } from '../page-state.js';
import { ChangeButton, Dialog, Facts, Loaded } from '../parts.js';
import { taskApi } from '../tasks.js';

export const VERBS: Readonly<Record<BulkAction, string>> = { retry: 'Retry', cancel: 'Cancel' };

export interface BulkChoice {
  readonly action: BulkAction;
  readonly filter: TaskParameters;
}

export function BulkDialog({ action, filter, onClose }: BulkChoice & { onClose(): void }) {
  const { change } = usePageState();
  const polled = useOnce((signal) => planBulk(taskApi(signal), action, filter));
  const [progress, setProgress] = useState<number | null>(null);
  const run = async (plan: BulkPlan): Promise<string> => {
    setProgress(0);
    const result = await runBulk(taskApi(), plan, {}, setProgress);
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
