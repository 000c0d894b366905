/** A large payload must be in the mailbox before the message that stands for it. */

import type { AskCall } from '../../../lib/wire/calls/tasks.js';
import { LANE_NORMAL } from '../../../lib/wire/frame.js';
import { MAX_CARRIED } from '../../../lib/wire/payload-calls.js';
import type { InParts } from '../../../lib/wire/stand-in.js';
import type { TaskAnswer } from '../../../lib/wire/task.js';
import { type Reply, replyWith, type TaskQuery } from '../../live/control/task-query.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Keeping } from '../../stored/payloads/keeper.js';
import { answerOf } from '../forward.js';
import type { TaskIndex } from '../index/task-index.js';
import { partsOfBody } from '../life/messages.js';
import type { Task } from '../life/task.js';
import { payerOfParts, spaceFor } from '../space/event-limits.js';
import { type AddingCall, type CommandParts, type Query, waitingParentOf } from './command.js';

/**
 * An asker sends its next task without waiting, if the payload travels with the call. If that payload must be fetched
 * after all, the later tasks wait in a line. For each asker and lane, this resolves when the line's last has had its turn.
 */
const lines = new WeakMap<Home, Map<string, Promise<void>>>();
/** The calls that have had their turn, and so wait in no line again. */
const served = new WeakSet<TaskQuery>();

/**
 * Returns true if the command must wait for its payload. It then ends, and starts again afterwards. `task` is null for
 * a submission.
 */
export function waitsForPayload(
  index: TaskIndex,
  task: Task | null,
  query: Query<AskCall | AddingCall>,
  reply: Reply,
  parts: CommandParts,
): boolean {
  const { home, begun } = index;
  const { call } = query;
  const named = partsOfBody(call.body);
  const payload = named === null || home.payloads?.has(named) ? null : named;
  const waiting = call.call === 'ask' ? lines.get(home) : undefined;
  const before = waiting && !served.has(query) ? waiting.get(lineOf(query)) : undefined;
  if (payload === null && before === undefined) return false;
  let kept: Promise<void> | undefined;
  if (payload !== null) {
    const { keeper } = parts;
    const keeping = keepingOf(index, task, query, payload, parts);
    const bytes = followsParts(home, call) ? keeper.atHand(payload) : null;
    try {
      if (bytes === null) kept = keeper.keep(home, payload, keeping);
      else if (before === undefined) {
        keeper.keepNow(home, payload, bytes, keeping);
        return false;
      }
    } catch (error) {
      kept = Promise.reject(error);
    }
  }
  // The line goes on when the command has run, not when it has its answer.
  const restart = (): { answer: Promise<TaskAnswer> } => {
    served.add(query);
    const answer = answerOf(parts.restart, query).finally(() => payload && home.payloads?.discard(payload));
    return { answer };
  };
  const restarted = Promise.all([kept, before]).then(restart, task && ((error) => begun.refuse(task, error)));
  if (call.call === 'ask' && (payload?.length ?? 0) <= MAX_CARRIED)
    extendLine(home, lineOf(query), Promise.allSettled([before, restarted]));
  replyWith(
    restarted.then(({ answer }) => answer),
    reply,
  );
  return true;
}

/** Parts and events go to the copy in the normal lane. A small job in any other lane overtakes them, even in a less urgent one. */
function followsParts({ replica }: Home, call: AskCall | AddingCall): boolean {
  return replica === null || call.call !== 'ask' || call.lane === LANE_NORMAL;
}

function keepingOf(
  index: TaskIndex,
  task: Task | null,
  { caller, call }: Query<AskCall | AddingCall>,
  payload: InParts,
  { keeper }: CommandParts,
): Keeping {
  if (call.call === 'ask') {
    const kind = index.spaceForJob(waitingParentOf(caller), keeper.roomFor(index.home, payload));
    return { kind, from: caller.name };
  }
  const kind = spaceFor(index, task!, call.kind, true, payload.length);
  return { kind, from: payerOfParts(task!, call.kind), step: call.kind };
}

function lineOf({ caller, call }: TaskQuery): string {
  return `${(call as AskCall).lane} ${caller.name}`;
}

function extendLine(home: Home, name: string, turn: Promise<unknown>): void {
  const all = lines.getOrInsert(home, new Map());
  const last = turn.then(() => {
    if (all.get(name) === last) all.delete(name);
    if (all.size === 0) lines.delete(home);
  });
  all.set(name, last);
}
