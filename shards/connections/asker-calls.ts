/** Adds the door's part to two calls of askers: a submission under a chosen id, and an answer. */
import type { AskCall, TaskCall } from '../../lib/wire/task.js';
import { isGeneratedId } from '../../lib/wire/task-ids.js';
import { type Reply, replyWith } from '../control/task-query.js';
import type { ConnectionContext } from './context.js';
import { checkSameInput } from './known-ids.js';
import { refuseAnswer } from './open-question.js';
import { callTask, callTaskOnce, type TaskClient } from './task-calls.js';

/** Like `callTask`, for a call that a client has sent. */
export function callForClient(
  context: ConnectionContext,
  client: TaskClient,
  call: TaskCall,
  reply: Reply,
): void {
  // The id of a subtask is a name. A replay must find the subtask, even if a deploy has changed its input.
  if (call.call === 'ask' && call.parent === undefined && !isGeneratedId(call.id))
    callTask(context, client, call, comparing(context, client, call, reply));
  else if (call.call === 'step' && call.kind === 'answer')
    callTask(context, client, call, {
      answer: (answer) => reply.answer(answer),
      pieces: () => false,
      fail: (error) =>
        replyWith(
          refuseAnswer(error, call, (read) => callTaskOnce(context, client, read)),
          reply,
        ),
    });
  else callTask(context, client, call, reply);
}

function comparing(context: ConnectionContext, client: TaskClient, ask: AskCall, reply: Reply): Reply {
  return {
    answer: (answer) => {
      if (!answer.isRepeat) return reply.answer(answer);
      replyWith(
        checkSameInput(context, client, ask, answer.task).then(() => answer),
        reply,
      );
      return false;
    },
    pieces: () => false,
    fail: (error) => reply.fail(error),
  };
}
