/** Shows the open question in the refusal of an answer. The door reads it, so the caller sees only what it may read. */
import { FlowbusError } from '../../../lib/errors.js';
import type { EventCall, ReadCall } from '../../../lib/wire/calls/tasks.js';
import { Encoding } from '../../../lib/wire/frame.js';
import type { TaskAnswer } from '../../../lib/wire/task.js';
import { ignoreRefusal } from '../../live/control/task-query.js';

/** Characters of a question in an error. */
const SHOWN = 300;

type Read = (call: ReadCall) => Promise<TaskAnswer>;

/** Rejects with `refusal`, or with a copy that shows the open question. */
export async function refuseAnswer(
  refusal: FlowbusError,
  answer: Pick<EventCall, 'task' | 'parent'>,
  read: Read,
): Promise<never> {
  if (refusal.code !== 'NO_QUESTION') throw refusal;
  throw (await withQuestion(refusal, answer, read).catch(ignoreRefusal)) ?? refusal;
}

async function withQuestion(
  { code, message }: FlowbusError,
  { task: name, parent }: Pick<EventCall, 'task' | 'parent'>,
  read: Read,
): Promise<FlowbusError | undefined> {
  // Without `input`, this would mark the result of a finished task as read.
  const { address, question } = (await read({ call: 'read', task: name, parent, after: 0, input: true }))
    .task;
  if (question === null) return undefined;
  const { steps } = await read({
    call: 'read',
    task: address,
    parent,
    after: question - 1,
    only: ['question'],
  });
  const event = steps.find(({ n }) => n === question);
  const isReadable = event?.encoding === Encoding.text || event?.encoding === Encoding.json;
  const text = isReadable ? Buffer.from(event.data).toString() : '';
  const quote = text && `: ${JSON.stringify(text.length > SHOWN ? `${text.slice(0, SHOWN)}…` : text)}`;
  return new FlowbusError(code, `${message} Question ${question} is open${quote}.`, {
    details: { question },
  });
}
