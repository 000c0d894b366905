/**
 * Says which subtask or clean-up a chosen id stands for.
 *
 * - Within one run of the parent, the id stands for one payload.
 * - A replay finds the child by its id alone, because a deploy may have changed the payload.
 * - Where the earlier payload came from work that was thrown away, another payload makes a new child. That holds after a
 *   plain attempt, after a retry that discards results, and inside a step.
 */
import type { AskCall } from '../../lib/wire/calls/tasks.js';
import { idTaken, isSameDigest } from '../../lib/wire/content.js';
import { addressOf } from '../control/task-address.js';
import { jsonOf } from './messages.js';
import type { Task } from './task.js';

/** The parent must have a step with this `token`, which records the child. */
export interface Child {
  readonly address: string;
  readonly token: string;
}

/** By parent: the digests that its running attempt has given with each id. Its limit of steps bounds them. */
const askedInRun = new WeakMap<
  Task,
  { readonly run: string | undefined; readonly digests: Map<string, number> }
>();

/** Throws TASK_ID_TAKEN. */
export function childFor(parent: Task, call: AskCall): Child {
  const { head, record, steps } = parent;
  const { to, id, digest, onCancel, inStep } = call;
  // The creation time and the fresh retry make a clean-up's address differ from a subtask's, and from an earlier clean-up's.
  const owner = onCancel ? `${record.address}\n${record.createdAt}\n${steps.freshRetry}` : record.address;
  // No token of an asker has a control character, so none can pass for a clean-up.
  const childAt = (address: string): Child => ({ address, token: onCancel ? `\n${address}` : address });
  const usual = childAt(addressOf(to, owner, id));
  if (digest === undefined) return usual;

  const first = parent.markOfToken(usual.token);
  const childWith = (content: number | undefined): Child => {
    const own = childAt(addressOf(to, `${owner}\n${content}`, id));
    if (parent.numberOfToken(own.token) !== undefined) return own;
    // The usual address makes the id a name for the replays, which a child inside a step must not do.
    return (first === undefined ? !inStep : isSameDigest(first.digest, content)) ? usual : own;
  };
  const digests = digestsOfRun(parent);
  const earlier = digests.getOrInsert(usual.token, digest);
  if (inStep) return childWith(digest);
  if (earlier !== digest) throw idTaken({ id, address: childWith(earlier).address });
  if (!head.isDurable) return childWith(digest);

  const since = lastDiscardOf(parent);
  const token = `${usual.token} ${since}`;
  const named =
    parent.markOfToken(token) ?? (first?.isDurable && first.task.steps > since ? first : undefined);
  const child = childWith(named === undefined ? digest : named.digest);
  // A new home knows only the steps of this run.
  if (named?.run === head.run && !isSameDigest(named?.digest, digest))
    throw idTaken({ id, address: child.address });
  return first === undefined && child === usual
    ? usual
    : { address: child.address, token: named?.token ?? token };
}

function digestsOfRun(parent: Task): Map<string, number> {
  const { run } = parent.head;
  if (askedInRun.get(parent)?.run !== run) askedInRun.set(parent, { run, digests: new Map() });
  return askedInRun.get(parent)!.digests;
}

/** The number of the last retry that has discarded stored results or errors, or 0. */
function lastDiscardOf({ head, steps }: Task): number {
  const retry = head.round
    ? steps.all.findLast(
        ({ kind, entry }) => kind === 'retry' && jsonOf<{ failedSteps?: true }>(entry).failedSteps,
      )
    : undefined;
  return Math.max(steps.freshRetry, retry?.n ?? 0);
}
