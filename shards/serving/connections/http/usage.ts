/** The handler of `/v1/usage`. See docs/openapi.yaml. */
import { AdminRights } from '../../../../lib/security/admin-rights.js';
import { sumOfPages, usageCallFrom } from '../../../../lib/wire/usage-sums.js';
import { usagePage } from '../usage-calls.js';
import { badParameter, checkNames, flagOf, textOf } from './query.js';
import { numberIn, Parameters, targetOf } from './task-query.js';
import { handler } from './tasks.js';

const NAMES = ['by', 'since', 'until', 'tenant', 'capability', 'agent', 'mine', 'paged', 'cursor'];

export const showUsage = handler(async ({ query, rights }, caller) => {
  checkNames(query, NAMES);
  const call = usageCallFrom(
    new Parameters({
      by: query.get('by')?.split(',').filter(Boolean),
      since: numberIn(textOf(query, 'since')),
      until: numberIn(textOf(query, 'until')),
      tenant: query.get('tenant'),
      to: targetOf(textOf(query, 'capability'), textOf(query, 'agent')),
      all: !flagOf(query, 'mine') && new AdminRights(rights).refusal('topics', 'read') === null,
      cursor: textOf(query, 'cursor'),
    }),
  );
  if (flagOf(query, 'paged')) return caller.repeat(usagePage, call);
  if (call.cursor !== undefined) throw badParameter('cursor', 'needs paged=true');
  const usage = await sumOfPages(call.by, (cursor) => caller.repeat(usagePage, { ...call, cursor }));
  return { usage, cursor: null, completeSince: usage.completeSince };
});
