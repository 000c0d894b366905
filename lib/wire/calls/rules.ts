/**
 * Parses `ask`, `read` and `step` by their tables, and adds the rules that span fields. Every door uses it, and so do the
 * options of the SDK. A new rule for a plain ask, read, checkpoint or `done` must go into usual-calls.ts too. Browsers
 * load this file, so it must not import from Node.
 */
import type { Fields, Writable } from '../fields.js';
import { Encoding } from '../frame.js';
import { type Body, MAX_LATER, MAX_READ_WAIT, PROPOSED_EVENTS } from '../task.js';
import { MAX_NUMBER, textEndFrom } from '../task-parser.js';
import { blankAsk, blankRead, blankStep } from './codecs.js';
import { readerOf, type Values } from './kinds.js';
import { type AskCall, type EventCall, RETRY_OPTIONS, type ReadCall, SUBMISSION, TABLES } from './tasks.js';

type Submission = Values<typeof SUBMISSION> & Pick<AskCall, 'body'>;

const EMPTY_BODY: Body = { encoding: Encoding.bytes, data: new Uint8Array(0) };
const EVENTS_WITH_DATA: readonly string[] = ['progress', 'text', 'question', 'answer', 'note'];

const readAsk = readerOf(TABLES.ask);
const readSubmission = readerOf(SUBMISSION);
const readRead = readerOf(TABLES.read);
const readRetry = readerOf(RETRY_OPTIONS);
const eventReaders = new Map(PROPOSED_EVENTS.map((kind) => [kind, readerOf(TABLES.step, kind)]));

export function askCallFrom(f: Fields, body: Body = EMPTY_BODY): AskCall {
  const call = readAsk(f, blankAsk());
  call.body = body;
  checkSubmission(f, call);
  if (call.after !== undefined && (call.conversation === undefined || call.parent !== undefined))
    f.refuse('after', 'absent in a subtask, and in a task without a conversation');
  if (call.onCancel) makeCleanUp(f, call);
  return call;
}

/** The fields that a schedule shares with an ask. */
export function submissionFrom(f: Fields, body: Body = EMPTY_BODY): Submission {
  const submission = readSubmission(f, { body } as Submission);
  checkSubmission(f, submission);
  return submission;
}

function checkSubmission(f: Fields, submission: Submission): void {
  const { to, delay = 0, deadline, tenantConcurrency, replace, key } = submission;
  if (replace !== undefined && key === undefined)
    f.refuse('key', 'given with replace, which replaces the tasks of that key');
  if (tenantConcurrency !== undefined && to.startsWith('agent:'))
    f.refuse(
      'tenantConcurrency',
      "absent in a task for an agent, because an agent's mailbox keeps one order",
    );
  if (deadline !== undefined && deadline <= delay)
    f.refuse('deadline', 'longer than delay: both begin when the task is asked for');
}

function makeCleanUp(f: Fields, call: Writable<AskCall>): void {
  if (call.parent === undefined) f.refuse('parent', 'given for a clean-up');
  for (const name of ['delay', 'deadline', 'budget', 'tenantConcurrency', 'replace'] as const)
    if (call[name] !== undefined) f.refuse(name, 'absent for a clean-up');
  call.waitForWorker = true;
}

export function readCallFrom(f: Fields): ReadCall {
  const call = readRead(f, blankRead());
  if (call.follow) call.wait = MAX_READ_WAIT;
  return call;
}

export function eventCallFrom(f: Fields, body?: Body): EventCall {
  const kind = f.oneOf('kind', PROPOSED_EVENTS);
  if (kind === 'later') f.integer('ms', 0, MAX_LATER);
  if (kind === 'unanswered') f.integer('question', 1, MAX_NUMBER);
  const call = eventReaders.get(kind)!(f, blankStep());
  if (kind === 'done' || kind === 'checkpoint') call.body = body ?? EMPTY_BODY;
  else if (EVENTS_WITH_DATA.includes(kind))
    call.body = body ?? f.refuse('data', `given for an event of the kind ${kind}`);
  if (kind === 'usage' && call.usage === undefined)
    f.refuse('usage', 'an object with a model, input and output');
  if (call.onDemand || call.textEnd !== undefined) textEndFrom(f, body!);
  return call;
}

export function retryFieldsFrom(f: Fields): Values<typeof RETRY_OPTIONS> {
  return readRetry(f, {});
}
