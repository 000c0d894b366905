/** The options of `work()` that keep tasks on one host. */
import { FlowbusError } from '../../errors.js';
import { DEFAULT_HOST_WAIT, MAX_HOST_WAIT, MIN_HOST_WAIT, type StickyRequest } from '../../wire/sticky.js';
import { badOption, checkInteger } from '../checks.js';

export interface StickyOptions {
  /**
   * A task that begins here resumes and retries only on this agent's `host`. Later turns of its conversation run there
   * too, and so do its subtasks on sticky workers. With `'agent'`, the task and its conversation stay with this `agentId`.
   */
  sticky?: boolean | 'agent' | undefined;
  /** A task stops with HOST_GONE when its host has had no worker for this long, 100 ms to 30 days. Default 600,000. */
  hostWait?: number | undefined;
}

/** The field of the request to consume. `host` is the option of `connect()`. Throws BAD_OPTION. */
export function stickyOf(
  { sticky = false, hostWait }: StickyOptions,
  capability: string | undefined,
  host: string | undefined,
): { sticky?: StickyRequest } {
  if (typeof sticky !== 'boolean' && sticky !== 'agent')
    throw badOption('sticky', sticky, "true, false or 'agent'");
  if (!sticky && hostWait !== undefined)
    throw new FlowbusError('BAD_OPTION', 'hostWait needs the option sticky.');
  if (!sticky) return {};
  if (capability === undefined)
    throw new FlowbusError(
      'BAD_OPTION',
      "sticky needs a capability. An agent's own tasks stay with it anyway.",
    );
  const wait = checkInteger('hostWait', hostWait ?? DEFAULT_HOST_WAIT, MIN_HOST_WAIT, MAX_HOST_WAIT);
  if (sticky === 'agent') return { sticky: { host: null, wait } };
  host ??= globalThis.process?.getBuiltinModule?.('node:os').hostname();
  if (!host)
    throw new FlowbusError('BAD_OPTION', 'This machine has no name. Pass the option host to connect().');
  return { sticky: { host, wait } };
}
