/** An asker's tenants share its ids, and the names of its schedules and budgets. So a name must not lead to another tenant's work. */
import { FlowbusError } from '../errors.js';

interface OfTenant {
  readonly tenant?: string | undefined;
}

const PLACES = {
  task: 'id',
  'clean-up': 'id',
  schedule: 'name, or remove that schedule first',
  budget: 'name',
};

/** The error names neither tenant, because it may be shown to a user. */
export function checkTenant(kind: keyof typeof PLACES, name: string, known: OfTenant, given: OfTenant): void {
  if (known.tenant === given.tenant) return;
  // An asker finds its task again by submitting the id alone.
  if (kind === 'task' && given.tenant === undefined) return;
  const how = known.tenant === undefined ? 'without a tenant' : 'for another tenant';
  const remedy = PLACES[kind];
  throw new FlowbusError(
    'BAD_OPTION',
    `The ${kind} ${name} exists ${how}. Put the tenant into the ${remedy}.`,
  );
}
