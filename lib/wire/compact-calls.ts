/**
 * The compact encoding of asks, reads and events, and of their answers. It serves between a client and its shard,
 * between shards and between nodes. Browsers load this file, so it must not import from Node.
 */
import { FlowbusError } from '../errors.js';
import { packAsk, packRead, packStep, unpackAsk, unpackRead, unpackStep } from './calls/codecs.js';
import { type Allocate, packBody, unpackBody } from './calls/layouts.js';
import type { TaskCall } from './calls/tasks.js';
import {
  NUMBERED_KINDS,
  packCheckpoint,
  packRecord,
  unpackCheckpoint,
  unpackRecord,
} from './compact-record.js';
import type { Writable } from './fields.js';
import type { Packer, Unpacker } from './packing.js';
import type { Receipt, TaskAnswer, TaskEvent } from './task.js';

export { packBody, unpackBody };

const CALLS = ['ask', 'read', 'step'] as const;

export function isTaskCall(call: { readonly call: string }): call is TaskCall {
  return call.call === 'ask' || call.call === 'read' || call.call === 'step';
}

export function packCall(out: Packer, call: TaskCall): void {
  out.choice(CALLS, call.call);
  if (call.call === 'ask') packAsk(out, call);
  else if (call.call === 'read') packRead(out, call);
  else packStep(out, call);
}

/** The fields are unchecked, see `callFrom`. A body lies in `briefBytes`. */
export function unpackCall(from: Unpacker): TaskCall {
  const call = from.choice(CALLS);
  if (call === 'ask') return unpackAsk(from);
  if (call === 'read') return unpackRead(from);
  if (call === 'step') return unpackStep(from);
  throw new FlowbusError('BAD_CONTROL', 'A compact call must begin with ask, read or step.');
}

export function packAnswer(out: Packer, answer: TaskAnswer): void {
  const { isRepeat, timeLeft, hidden } = answer;
  packRecord(out, answer.task);
  out.number(answer.steps.length);
  for (const event of answer.steps) packStoredEvent(out, event);
  out.number(answer.after);
  out.flag(answer.more);
  out.flag(answer.onDemand);
  packBody(out, answer.input);
  out.json((isRepeat ?? timeLeft ?? hidden) === undefined ? null : { isRepeat, timeLeft, hidden });
}

/** `allocate` gives the memory for its bodies. */
export function unpackAnswer(from: Unpacker, allocate: Allocate): TaskAnswer {
  const task = unpackRecord(from);
  const steps: TaskEvent[] = [];
  for (let left = from.number()!; left > 0; left--) steps.push(unpackStoredEvent(from, allocate));
  const answer: Writable<TaskAnswer> = { task, steps, after: from.number()! };
  if (from.flag()) answer.more = true;
  if (from.flag()) answer.onDemand = true;
  const input = unpackBody(from, allocate);
  if (input !== undefined) answer.input = input;
  const rare = from.json<TaskAnswer>();
  return rare === undefined ? answer : Object.assign(answer, rare);
}

/** It begins with a zero byte, where an answer has its record. */
export function packReceipt(out: Packer, { after, isRepeat, onDemand }: Receipt): void {
  out.byte(0);
  out.number(after);
  out.flag(isRepeat);
  out.flag(onDemand);
}

/** `from` stands behind the zero byte. */
export function unpackReceipt(from: Unpacker): Receipt {
  return { after: from.number()!, isRepeat: from.flag(), onDemand: from.flag() };
}

function packStoredEvent(out: Packer, event: TaskEvent): void {
  const { usage, gap, anew, origin } = event;
  packBody(out, event);
  out.number(event.n);
  out.choice(NUMBERED_KINDS, event.kind);
  out.number(event.at);
  out.text(event.from);
  out.number(event.attempt);
  out.number(event.textEnd);
  packCheckpoint(out, event.checkpoint);
  out.json((usage ?? gap ?? anew ?? origin) === undefined ? null : { usage, gap, anew, origin });
}

function unpackStoredEvent(from: Unpacker, allocate: Allocate): TaskEvent {
  const { encoding, data, signature } = unpackBody(from, allocate)!;
  const event: Writable<TaskEvent> = {
    n: from.number()!,
    kind: from.choice(NUMBERED_KINDS)!,
    at: from.number()!,
    from: from.name()!,
    attempt: from.number()!,
    encoding,
    data,
  };
  const textEnd = from.number();
  const checkpoint = unpackCheckpoint(from);
  const rare = from.json<TaskEvent>();
  if (textEnd !== undefined) event.textEnd = textEnd;
  if (checkpoint !== undefined) event.checkpoint = checkpoint;
  if (signature !== undefined) event.signature = signature;
  return rare === undefined ? event : Object.assign(event, rare);
}
