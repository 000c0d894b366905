/** An asker's tenants share its ids and the names of its schedules. So a name must not lead to another tenant's work. */
import { FlowbusError } from '../errors.js';

interface OfTenant {
  readonly tenant?: string | undefined;
}

/** The error names neither tenant, because it may be shown to a user. */
export function checkTenant(
  kind: 'task' | 'clean-up' | 'schedule',
  name: string,
  known: OfTenant,
  given: OfTenant,
): void {
  if (known.tenant === given.tenant) return;
  // An asker finds its task again by submitting the id alone.
  if (kind === 'task' && given.tenant === undefined) return;
  const how = known.tenant === undefined ? 'without a tenant' : 'for another tenant';
  const remedy = kind === 'schedule' ? 'name, or remove that schedule first' : 'id';
  throw new FlowbusError(
    'BAD_OPTION',
    `The ${kind} ${name} exists ${how}. Put the tenant into the ${remedy}.`,
  );
}
