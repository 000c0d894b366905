/** Gives promises their values. durable/promises.ts waits for them. */
import { namesOf } from '../../wire/calls/kinds.js';
import { Fields } from '../../wire/fields.js';
import { promiseNameFrom, RESOLVE_OPTIONS, type Resolution, resolveCallFrom } from '../../wire/promise.js';
import { shortNameOf } from '../../wire/promise-waits.js';
import { checkCallOptions } from '../checks.js';
import type { Payload } from '../payload.js';
import type { CapabilityTarget } from '../requests/directory.js';
import { ASK_PATIENCE, type Asker, mailboxOf } from './asker.js';
import type { ServiceLine } from './on-behalf.js';
import { startOf } from './starting.js';

/** Options of `agent.resolve()`. */
export interface ResolveOptions {
  /** Only this tenant's tasks get the value. Without it, only the tasks without a tenant do. */
  tenant?: string | undefined;
  /** All tasks get the value, whatever their tenant. */
  allTenants?: boolean | undefined;
  /** Milliseconds for which the value stays, for tasks that wait later. The default is 7 days, and the maximum a year. */
  ttl?: number | undefined;
  /** Stores the value even if no worker has served the target yet. */
  waitForWorker?: boolean | undefined;
}

export async function resolve(
  line: ServiceLine,
  asker: Asker,
  target: string | CapabilityTarget,
  name: string,
  value: Payload,
  options: ResolveOptions = {},
): Promise<Resolution> {
  checkCallOptions(options, namesOf(RESOLVE_OPTIONS));
  const to = mailboxOf(target);
  const fields = new Fields({ ...options, to, name, token: asker.newName() }, 'BAD_OPTION', 'resolve');
  const { body, digest } = asker.bodies.ofValue(to, shortNameOf(promiseNameFrom(fields)), value);
  const call = { ...resolveCallFrom(fields, body), digest };
  await startOf(to);
  return line.service(call, { patience: ASK_PATIENCE });
}
