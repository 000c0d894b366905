/**
 * Refuses a known id that comes with another input. The door compares the two only when the home reports a repeat, so a
 * first submission pays nothing, and nothing is stored for it.
 */
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { unpack } from '../../../lib/client/payloads/packing.js';
import { FlowbusError } from '../../../lib/errors.js';
import { Semaphore } from '../../../lib/queues/semaphore.js';
import type { AskCall } from '../../../lib/wire/calls/tasks.js';
import { idTaken, isSameContent, MAX_PARSED } from '../../../lib/wire/content.js';
import { isEncrypted } from '../../../lib/wire/encrypted.js';
import { Encoding } from '../../../lib/wire/frame.js';
import { addressInMailbox, MAX_INLINE_SIZE, standInOfBody } from '../../../lib/wire/stand-in.js';
import type { Body, TaskRecord } from '../../../lib/wire/task.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import type { ConnectionContext } from './context.js';
import { openDownload } from './downloads.js';
import { callTaskOnce, type TaskClient } from './task-calls.js';

/** A shard holds one pair of large inputs at a time. The limits on open calls bound those that wait. */
const loading = new Semaphore(1);

/** `task` is the one that `ask` has found. Rejects with TASK_ID_TAKEN, or with an error that is worth a repeat. */
export async function checkSameInput(
  context: ConnectionContext,
  client: TaskClient,
  ask: AskCall,
  task: TaskRecord,
): Promise<void> {
  const { address, createdAt, conversation } = task;
  // The same words mean something else in another conversation, whose reader must not get this result.
  if (conversation !== null && (ask.conversation ?? conversation) !== conversation)
    throw idTaken(task, 'in another conversation');
  if (ask.after !== undefined && ask.after !== task.after) throw idTaken(task, 'after another turn');
  const read = { call: 'read', task: address, createdAt, after: 0, input: true, history: true } as const;
  try {
    const { input } = await callTaskOnce(context, client, read);
    // A chosen id keeps its input. But 0.4.0 has dropped some, and so may damage, or a cancel on a full disk.
    if (input === undefined) return;
    const compare = async (): Promise<void> =>
      check(task, await load(context, client, input, task.to), await load(context, client, ask.body));
    const isLarge = [input, ask.body].some((body) => standInOfBody(body)?.address !== undefined);
    await (isLarge ? loading.run(compare) : compare());
  } catch (error) {
    if ((error as FlowbusError).code !== 'UNKNOWN_TASK') throw error;
    throw unavailable(`The task ${task.id} was evicted during this call.`);
  }
}

async function check(task: TaskRecord, first: Body, again: Body): Promise<void> {
  // Each encryption gives other bytes. The client has the key, and compares the two itself.
  if (isEncrypted(again.encoding, again.data)) return;
  if (isEncrypted(first.encoding, first.data)) throw idTaken(task, 'with an encrypted input');
  if (Buffer.compare(first.data, again.data) === 0) return;
  const hasJson = first.encoding === Encoding.json || again.encoding === Encoding.json;
  const isSmall = first.data.length + again.data.length <= MAX_PARSED;
  if (!hasJson || !(isSmall ? isSameContent(first, again) : await isSameInThread(first, again)))
    throw idTaken(task);
}

/** The real payload of a body. Its parts lie in `mailbox`, or else in the client's upload. */
async function load(
  context: ConnectionContext,
  { name }: TaskClient,
  body: Body,
  mailbox?: string,
): Promise<Body> {
  const standIn = standInOfBody(body);
  if (standIn === null) return body;
  const { encoding, size, address } = standIn;
  if (address === undefined) {
    if (size > MAX_INLINE_SIZE) throw new FlowbusError('BAD_PACKING');
    return { encoding, data: await unpack(standIn.packed, size) };
  }
  const place = mailbox === undefined ? address : addressInMailbox(address, mailbox);
  const { info, pieces } = await openDownload(context, { name, rights: undefined }, place);
  context.payloads.check(info.size);
  return { encoding, data: Buffer.concat(await Array.fromAsync(pieces, ({ data }) => data)) };
}

async function isSameInThread(first: Body, again: Body): Promise<boolean> {
  const thread = new Worker(new URL('./same-input-thread.js', import.meta.url), {
    workerData: [first, again],
    execArgv: [],
  });
  const [isSame] = await once(thread, 'message').catch((cause: unknown) => {
    throw new FlowbusError('OVERLOADED', 'The two inputs cannot be compared now.', { cause });
  });
  return isSame;
}
