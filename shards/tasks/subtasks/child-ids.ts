/**
 * Says which subtask or clean-up a chosen id stands for.
 *
 * - Within one run of the parent, the id stands for one payload.
 * - A replay finds the child by its id alone, because a deploy may have changed the payload.
 * - Where the earlier payload came from work that was thrown away, another payload makes a new child. That holds after a
 *   plain attempt, after a retry that discards results, and in the next try of a step.
 */
import type { AskCall } from '../../../lib/wire/calls/tasks.js';
import { idTaken, isSameDigest } from '../../../lib/wire/content.js';
import type { ChildLink, TaskRecord } from '../../../lib/wire/task.js';
import { addressOf } from '../../live/control/task-address.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { Mark } from '../../stored/marks/mark.js';
import { jsonOf } from '../life/messages.js';
import type { Task } from '../life/task.js';

/** The parent must have an event with this `token`, which records the child. */
export interface Child {
  readonly address: string;
  readonly token: string;
}

type Asked = Map<string, Pick<AskCall, 'digest' | 'inStep'>>;

/** By parent: what its running attempt has last asked under each id. Its limit of events bounds that. */
const askedInRun = new WeakMap<Task, { readonly run: string | undefined; readonly asked: Asked }>();

/** Throws TASK_ID_TAKEN. */
export function childFor(parent: Task, call: AskCall): Child {
  const { head, record, timeline } = parent;
  const { to, id, digest, onCancel, inStep } = call;
  const owner = ownerOfIds(record, onCancel && timeline.freshRetry);
  // No token of an asker has a control character, so none can pass for a clean-up.
  const childAt = (address: string): Child => ({ address, token: onCancel ? `\n${address}` : address });
  const usual = childAt(addressOf(to, owner, id));
  if (digest === undefined) return usual;

  const first = parent.markOfToken(usual.token);
  const childWith = (content: number | undefined): Child => {
    const own = childAt(addressOf(to, `${owner}\n${content}`, id));
    if (parent.numberOfToken(own.token) !== undefined) return own;
    // Replays find the usual address by the id alone, so a child inside a step must not take it.
    return (first === undefined ? !inStep : isSameDigest(first.digest, content)) ? usual : own;
  };
  const asked = askedBy(parent);
  const earlier = asked.get(usual.token) ?? call;
  // The next try of a step has thrown away the work of the try before.
  if (earlier.digest !== digest && (inStep === undefined || inStep !== earlier.inStep))
    throw idTaken({ id, address: childWith(earlier.digest).address });
  asked.set(usual.token, { digest, inStep });
  if (inStep !== undefined || !head.isDurable) return childWith(digest);

  const namedSince = (since: number): Mark | undefined =>
    parent.markOfToken(`${usual.token} ${since}`) ??
    (first?.isDurable && first.task.steps > since ? first : undefined);
  const since = lastDiscardBefore(parent, namedSince(timeline.freshRetry));
  const named = namedSince(since);
  const child = childWith(named === undefined ? digest : named.digest);
  // A new home knows only the events of this run.
  if (named?.run === head.run && !isSameDigest(named?.digest, digest))
    throw idTaken({ id, address: child.address });
  return first === undefined && child === usual
    ? usual
    : { address: child.address, token: named?.token ?? `${usual.token} ${since}` };
}

/** For a clean-up, the creation time and the last fresh retry make its address differ from a subtask's, and from an earlier clean-up's. */
function ownerOfIds({ address, createdAt }: TaskRecord, freshRetry: number | undefined): string {
  return freshRetry === undefined ? address : `${address}\n${createdAt}\n${freshRetry}`;
}

/** The child that `childFor` would have given `fork`, where it gave `source` the one in this step. `freshRetry` is for a clean-up. */
export function childOfFork(
  source: TaskRecord,
  fork: TaskRecord,
  { address, to, id }: ChildLink,
  { token = address, digest }: Mark,
  freshRetry?: number,
): Child {
  const owner = ownerOfIds(fork, freshRetry);
  const [wasUsual, usual] = [addressOf(to, ownerOfIds(source, freshRetry), id), addressOf(to, owner, id)];
  const moved = address === wasUsual ? usual : addressOf(to, `${owner}\n${digest}`, id);
  return { address: moved, token: token.replace(address, () => moved).replace(wasUsual, () => usual) };
}

function askedBy(parent: Task): Asked {
  const { run } = parent.head;
  if (askedInRun.get(parent)?.run !== run) askedInRun.set(parent, { run, asked: new Map() });
  return askedInRun.get(parent)!.asked;
}

/**
 * The number of the last retry that has discarded what the child's payload may have come from, or 0. A retry with
 * `failedSteps` discards only errors and timeouts, so it spares a child that came before all of them.
 */
function lastDiscardBefore({ head, timeline }: Task, child: Mark | undefined): number {
  if (!head.round || child === undefined) return timeline.freshRetry;
  const later = timeline.all.filter(({ n }) => n > timeline.freshRetry);
  const error = later.find(
    ({ kind, from, checkpoint }) => checkpoint?.threw || (kind === 'answer' && from === BUS_NAME),
  );
  const retry = later.findLast(
    ({ kind, entry }) => kind === 'retry' && jsonOf<{ failedSteps?: true }>(entry).failedSteps,
  );
  const n = child.task.steps;
  return error && retry && error.n < n && n < retry.n ? retry.n : timeline.freshRetry;
}
