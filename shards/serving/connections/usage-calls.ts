/**
 * Makes a page of summed usage. It goes through the mailboxes by name, and asks only the home of each. So no copy
 * counts, and a mailbox may move between two batches.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { insideOf } from '../../../lib/security/admin-rights.js';
import { showMissing } from '../../../lib/telemetry/format.js';
import { TASK_MARGIN } from '../../../lib/wire/task.js';
import { type UsageCall, type UsagePage, UsageSums } from '../../../lib/wire/usage-sums.js';
import type { Answer, Query } from '../../live/control/query.js';
import type { Place } from '../../stored/archive/search.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import { expectAnswer } from '../admin/answers.js';
import type { ConnectionContext } from './context.js';
import { isOfNamesake, type TaskClient } from './task-calls.js';

/** A page ends with the batch that reaches this time (ms). */
const PAGE_TIME = 1000;
/** No mailbox has this name, so the list only tells which shards and nodes are missing. */
const EMPTY_LIST: Query<'task-list'> = {
  op: 'task-list',
  filter: { to: 'agent:' },
  owner: null,
  cursor: null,
  limit: 1,
  room: 0,
};

/** Rejects with FORBIDDEN, or with MAILBOX_UNAVAILABLE if a part of the sum is out of reach. */
export async function usagePage(
  context: ConnectionContext,
  client: TaskClient,
  call: UsageCall,
): Promise<UsagePage> {
  const { by, since, until, tenant, all, cursor = '@' } = call;
  const refusal = all ? client.admin!.refusal('topics', 'read') : null;
  if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
  context.cluster.checkFeature('sums of usage');
  const askers = all ? null : [client.name, client.owner ?? client.name];
  const start = startOf(cursor);
  const mailboxes = await mailboxesFrom(context, client, call, start.mailbox);
  const sums = new UsageSums(by);
  const room = context.maxPayload - 2 * TASK_MARGIN;
  const endAt = performance.now() + PAGE_TIME;
  let last = mailboxes[0] === start.mailbox ? start.last : null;
  for (let i = 0; i < mailboxes.length;) {
    const mailbox = mailboxes[i];
    const query = { mailbox, by, since, until, tenant, askers, room: Math.max(0, room - sums.bytes) };
    // A cursor has only the start of an address. With "~", it sorts behind all addresses that begin so.
    const batch = await askHome(context, {
      op: 'usage',
      ...query,
      last: last && { ...last, address: `${last.address}~` },
    });
    sums.addPart(batch.rows, batch.completeSince);
    last = batch.last;
    if (last === null) i++;
    if (i < mailboxes.length && (2 * sums.bytes >= room || performance.now() >= endAt))
      return { usage: sums.rows, cursor: cursorOf(mailboxes[i], last), ...sums.gap };
    // An empty mailbox of this shard answers at once, so many of them would make one long cycle.
    await new Promise((resolve) => setImmediate(resolve));
  }
  return { usage: sums.rows, cursor: null, ...sums.gap };
}

/** The sorted names of the mailboxes that may have tasks for the call. */
async function mailboxesFrom(
  context: ConnectionContext,
  client: TaskClient,
  { to, all }: UsageCall,
  first: string,
): Promise<string[]> {
  const { table, queries } = context;
  const known = to === undefined ? undefined : table.named(to);
  if (known === undefined) {
    // A node that is away may have mailboxes that this one has never heard of.
    const { missing } = expectAnswer(await queries.all(EMPTY_LIST), 'task-list').page;
    if (missing.length > 0 || !table.isComplete)
      throw unavailable(
        `The usage would be incomplete, because ${showMissing(missing) || 'a shard'} did not answer. Ask again.`,
      );
  }
  const isInside = insideOf(all ? client.admin!.scope('read') : undefined);
  const names = new Set<string>();
  for (const { notice } of to === undefined ? table.all() : known ? [known] : []) {
    const { name, kind, pattern } = notice;
    if ((kind !== 'agent' && kind !== 'capability') || name < first) continue;
    if (all ? isInside(pattern) : !isOfNamesake(context, client, name)) names.add(name);
  }
  return [...names].sort();
}

async function askHome(
  { table, cluster, queries }: ConnectionContext,
  query: Query<'usage'>,
): Promise<Answer<'usage'>> {
  const home = table.named(query.mailbox);
  // Each of two rival homes has some of the tasks. A repeat passes over a mailbox that was removed.
  if (home === undefined || (home.rival && (await cluster.mayHaveMailbox(home.rival.node))))
    throw unavailable(`The mailbox ${query.mailbox} is moving. Ask again.`);
  return expectAnswer(await queries.home(home, query), 'usage');
}

function cursorOf(mailbox: string, last: Place | null): string {
  return `${last === null ? '' : `${last.createdAt}.${last.address}`}@${mailbox}`;
}

function startOf(cursor: string): { mailbox: string; last: Place | null } {
  const at = cursor.indexOf('@');
  const [createdAt, address] = cursor.slice(0, at).split('.');
  return { mailbox: cursor.slice(at + 1), last: at === 0 ? null : { createdAt: Number(createdAt), address } };
}
