/** `Agent.usage()`. */
import { Fields } from '../../wire/fields.js';
import {
  sumOfPages,
  type UsageCall,
  type UsageGroup,
  type UsagePage,
  type UsageRows,
  usageCallFrom,
} from '../../wire/usage-sums.js';
import { checkCallOptions } from '../checks.js';
import { LIST_PATIENCE, lookUp, type TaskListOptions, timeOf } from './asker.js';

/** Options of `usage()`. */
export interface UsageOptions extends Pick<TaskListOptions, 'since' | 'until'> {
  /** The names that tell the rows apart, in the order of sorting. Default: tenant and model. With none, one row has the total. */
  by?: readonly UsageGroup[] | undefined;
  /** Only the tasks of this tenant. */
  tenant?: string | undefined;
  /** Only the tasks for this agent or capability. */
  to?: TaskListOptions['to'];
  /** Sums the tasks of all askers, as far as the agent's right `admin` goes. Default: only those that it has submitted. */
  all?: boolean | undefined;
}

interface UsageParts {
  readonly services: { service(call: UsageCall, options: { patience: number }): Promise<UsagePage> };
}

export async function usageOf({ services }: UsageParts, options: UsageOptions = {}): Promise<UsageRows> {
  checkCallOptions(options, ['by', 'since', 'until', 'tenant', 'to', 'all']);
  const [since, until] = [timeOf('since', options.since), timeOf('until', options.until)];
  const sum = (to?: string): Promise<UsageRows> => {
    const call = usageCallFrom(new Fields({ ...options, since, until, to }, 'BAD_OPTION', 'options'));
    return sumOfPages(call.by, (cursor) =>
      services.service({ ...call, cursor }, { patience: LIST_PATIENCE }),
    );
  };
  return options.to === undefined
    ? sum()
    : lookUp(options.to, sum, (rows) => 'completeSince' in rows || rows.some(({ calls }) => calls > 0));
}
