/**
 * Recognises the unpacked calls that every task makes, and that task-parser.ts would return unchanged. That spares them
 * its look at each absent field. Browsers load this file, so it must not import from Node.
 */

import type { TaskCall } from './calls/tasks.js';
import { Encoding, LANE_COUNT } from './frame.js';
import { type Body, type Checkpoint, MAX_READ_WAIT, mailboxOfTask } from './task.js';
import { isPlainName, MAX_NUMBER, targetProblem } from './task-parser.js';

export function isUsual(call: TaskCall): boolean {
  if (call.call === 'ask')
    return (
      countFields(call) === 5 && // call, to, id, lane, body
      call.to !== undefined &&
      targetProblem(call.to) === null &&
      isPlainName(call.id) &&
      mailboxOfTask(call.id) === null &&
      call.lane < LANE_COUNT &&
      isUnsigned(call.body)
    );
  const mailbox = isPlainName(call.task) ? mailboxOfTask(call.task) : null;
  if (mailbox === null || targetProblem(mailbox) !== null) return false;
  if (call.call === 'read')
    return (
      countFields(call) === 6 && // call, task, after, only, wait, follow
      call.after === 0 &&
      call.only?.length === 1 &&
      call.only[0] === 'done' &&
      call.wait === MAX_READ_WAIT &&
      call.follow === true
    );
  const { kind, checkpoint, brief } = call;
  const isCheckpoint = kind === 'checkpoint' && checkpoint !== undefined && isPlainCheckpoint(checkpoint);
  return (
    (isCheckpoint || kind === 'done') &&
    countFields(call) === 7 + Number(isCheckpoint) && // call, task, kind, run, seq, brief, body, checkpoint
    brief === true &&
    isPlainName(call.run) &&
    call.seq! <= MAX_NUMBER &&
    isUnsigned(call.body)
  );
}

function isPlainCheckpoint(checkpoint: Checkpoint): boolean {
  return countFields(checkpoint) === 2 && isPlainName(checkpoint.name) && checkpoint.ms <= MAX_NUMBER;
}

/** Leaves out the fields that are undefined. */
function countFields(call: object): number {
  let count = 0;
  for (const name in call) if (call[name as keyof object] !== undefined) count++;
  return count;
}

function isUnsigned(body: Body | undefined): boolean {
  return body !== undefined && body.encoding <= Encoding.avro && body.signature === undefined;
}
