/** Adds the door's part to three calls of askers: a submission under a chosen id, an answer and a fork. */
import type { FlowbusError } from '../../../lib/errors.js';
import type { AskCall, EventCall, ReadCall, TaskCall } from '../../../lib/wire/calls/tasks.js';
import type { TaskAnswer } from '../../../lib/wire/task.js';
import { isGeneratedId } from '../../../lib/wire/task-ids.js';
import { type Reply, replyWith } from '../../live/control/task-query.js';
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
  if (call.call === 'step' && call.kind === 'fork') {
    replyWith(fork(context, client, call), reply);
    return;
  }
  // The id of a subtask is a name. A replay must find the subtask, even if a deploy has changed its input.
  const hasChosenId = call.call === 'ask' && call.parent === undefined && !isGeneratedId(call.id);
  const isAnswer = call.call === 'step' && call.kind === 'answer';
  callTask(
    context,
    client,
    call,
    hasChosenId || isAnswer ? new CheckingReply(context, client, call, reply) : reply,
  );
}

async function fork(context: ConnectionContext, client: TaskClient, call: EventCall): Promise<TaskAnswer> {
  context.cluster.checkFeature('forks');
  return callTaskOnce(context, client, call);
}

/** It is a class, because closures for each call would be much garbage. */
class CheckingReply implements Reply {
  readonly #context: ConnectionContext;
  readonly #client: TaskClient;
  readonly #call: AskCall | EventCall;
  readonly #reply: Reply;

  constructor(context: ConnectionContext, client: TaskClient, call: AskCall | EventCall, reply: Reply) {
    this.#context = context;
    this.#client = client;
    this.#call = call;
    this.#reply = reply;
  }

  answer(answer: TaskAnswer): boolean {
    if (this.#call.call !== 'ask' || !answer.isRepeat) return this.#reply.answer(answer);
    const checked = checkSameInput(this.#context, this.#client, this.#call, answer.task);
    replyWith(
      checked.then(() => answer),
      this.#reply,
    );
    return false;
  }

  pieces(): boolean {
    return false;
  }

  fail(error: FlowbusError): void {
    if (this.#call.call === 'ask' || error.code !== 'NO_QUESTION') this.#reply.fail(error);
    else {
      const read = (call: ReadCall): Promise<TaskAnswer> => callTaskOnce(this.#context, this.#client, call);
      replyWith(refuseAnswer(error, this.#call, read), this.#reply);
    }
  }
}
