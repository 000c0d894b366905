/**
 * The compact encoding of asks, reads and steps, and of their answers. It serves between a client and its shard,
 * between shards and between nodes. Browsers load this file, so it must not import from Node.
 */
import { FlowbusError } from '../errors.js';
import {
  NUMBERED_KINDS,
  packCheckpoint,
  packRecord,
  unpackCheckpoint,
  unpackRecord,
} from './compact-record.js';
import type { Writable } from './fields.js';
import type { Encoding } from './frame.js';
import type { Packer, Unpacker } from './packing.js';
import type { Retry } from './retry.js';
import { briefBytes } from './slab.js';
import type {
  AskCall,
  Body,
  Parent,
  ReadCall,
  Receipt,
  Step,
  StepCall,
  StepKind,
  TaskAnswer,
  TaskCall,
} from './task.js';

type Allocate = (size: number) => Uint8Array;
/** Makes the compiler ask for each field that a call may gain. */
type AllOf<Call> = Record<keyof Call, unknown>;

const CALLS = ['ask', 'read', 'step'] as const;
const KINDS_OF_CALLS = [...NUMBERED_KINDS, 'wake'] as const;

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

function packAsk(out: Packer, call: AskCall): void {
  const { budget, onCancel } = call;
  out.text(call.to);
  out.text(call.id);
  out.number(call.lane);
  out.text(call.key);
  out.number(call.delay);
  out.number(call.deadline);
  out.text(call.conversation);
  out.texts(call.labels);
  out.text(call.tenant);
  out.texts(call.headers);
  out.text(call.traceparent);
  packRetry(out, call.retry);
  out.flag(call.waitForWorker);
  packParent(out, call.parent);
  packBody(out, call.body);
  out.json((budget ?? onCancel) && { budget, onCancel });
}

function unpackAsk(from: Unpacker): AskCall {
  const call: Writable<AskCall> = {
    call: 'ask' as const,
    to: from.name()!,
    id: from.text()!,
    lane: from.number()!,
    key: from.text(),
    delay: from.number(),
    deadline: from.number(),
    conversation: from.text(),
    labels: from.texts(),
    tenant: from.name(),
    headers: from.texts(),
    traceparent: from.text(),
    retry: unpackRetry(from),
    waitForWorker: from.flag(),
    parent: unpackParent(from),
    body: unpackBody(from, briefBytes)!,
    budget: undefined,
    onCancel: undefined,
  } satisfies AllOf<AskCall>;
  const rare = from.json<AskCall>();
  call.budget = rare?.budget;
  call.onCancel = rare?.onCancel;
  return call;
}

function packRead(out: Packer, call: ReadCall): void {
  const { only, ends, values, input, history, take, stopped, spends, createdAt } = call;
  const hasRare =
    (ends ?? values ?? input ?? history ?? take ?? stopped ?? spends ?? createdAt) !== undefined;
  out.json(hasRare ? { ends, values, input, history, take, stopped, spends, createdAt } : null);
  out.text(call.task);
  out.number(call.after);
  out.number(only?.length);
  if (only !== undefined) for (const kind of only) out.choice(NUMBERED_KINDS, kind);
  out.number(call.wait);
  out.flag(call.follow);
  out.flag(call.live);
  out.flag(call.patient);
  out.number(call.tag);
  out.text(call.run);
  packParent(out, call.parent);
}

function unpackRead(from: Unpacker): ReadCall {
  const rare = from.json<ReadCall>();
  return {
    call: 'read' as const,
    task: from.text()!,
    after: from.number()!,
    only: unpackKinds(from),
    wait: from.number(),
    follow: from.flag(),
    live: from.flag(),
    patient: from.flag(),
    tag: from.number(),
    run: from.name(),
    parent: unpackParent(from),
    ends: rare?.ends,
    values: rare?.values,
    input: rare?.input,
    history: rare?.history,
    take: rare?.take,
    stopped: rare?.stopped,
    spends: rare?.spends,
    createdAt: rare?.createdAt,
  } satisfies AllOf<ReadCall>;
}

function unpackKinds(from: Unpacker): StepKind[] | undefined {
  const count = from.number();
  if (count === undefined) return undefined;
  const kinds: StepKind[] = [];
  while (kinds.length < count) kinds.push(from.choice(NUMBERED_KINDS)!);
  return kinds;
}

function packStep(out: Packer, call: StepCall): void {
  const { failure, final, misfit, ms, usage, waits, fresh, failedSteps, budget, question } = call;
  const hasRare =
    (failure ??
      final ??
      call.misfit ??
      ms ??
      usage ??
      waits ??
      fresh ??
      failedSteps ??
      budget ??
      question) !== undefined;
  out.json(
    hasRare ? { failure, final, misfit, ms, usage, waits, fresh, failedSteps, budget, question } : null,
  );
  out.text(call.task);
  out.choice(KINDS_OF_CALLS, call.kind);
  out.text(call.run);
  out.number(call.seq);
  out.text(call.token);
  out.number(call.textEnd);
  out.flag(call.onDemand);
  out.flag(call.brief);
  out.flag(call.durable);
  packCheckpoint(out, call.checkpoint);
  packParent(out, call.parent);
  packBody(out, call.body);
}

function unpackStep(from: Unpacker): StepCall {
  const rare = from.json<StepCall>();
  return {
    call: 'step' as const,
    task: from.text()!,
    kind: from.choice(KINDS_OF_CALLS) as StepCall['kind'],
    run: from.name(),
    seq: from.number(),
    token: from.text(),
    textEnd: from.number(),
    onDemand: from.flag(),
    brief: from.flag(),
    durable: from.flag(),
    checkpoint: unpackCheckpoint(from),
    parent: unpackParent(from),
    body: unpackBody(from, briefBytes),
    failure: rare?.failure,
    final: rare?.final,
    misfit: rare?.misfit,
    ms: rare?.ms,
    usage: rare?.usage,
    waits: rare?.waits,
    fresh: rare?.fresh,
    failedSteps: rare?.failedSteps,
    budget: rare?.budget,
    question: rare?.question,
  } satisfies AllOf<StepCall>;
}

export function packAnswer(out: Packer, answer: TaskAnswer): void {
  const { isRepeat, timeLeft, hidden } = answer;
  packRecord(out, answer.task);
  out.number(answer.steps.length);
  for (const step of answer.steps) packStoredStep(out, step);
  out.number(answer.after);
  out.flag(answer.more);
  out.flag(answer.onDemand);
  packBody(out, answer.input);
  out.json((isRepeat ?? timeLeft ?? hidden) === undefined ? null : { isRepeat, timeLeft, hidden });
}

/** `allocate` gives the memory for its bodies. */
export function unpackAnswer(from: Unpacker, allocate: Allocate): TaskAnswer {
  const task = unpackRecord(from);
  const steps: Step[] = [];
  for (let left = from.number()!; left > 0; left--) steps.push(unpackStoredStep(from, allocate));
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

function packStoredStep(out: Packer, step: Step): void {
  const { usage } = step;
  packBody(out, step);
  out.number(step.n);
  out.choice(NUMBERED_KINDS, step.kind);
  out.number(step.at);
  out.text(step.from);
  out.number(step.attempt);
  out.number(step.textEnd);
  packCheckpoint(out, step.checkpoint);
  out.json(usage && { usage });
}

function unpackStoredStep(from: Unpacker, allocate: Allocate): Step {
  const { encoding, data, signature } = unpackBody(from, allocate)!;
  const step: Writable<Step> = {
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
  const rare = from.json<Step>();
  if (textEnd !== undefined) step.textEnd = textEnd;
  if (checkpoint !== undefined) step.checkpoint = checkpoint;
  if (signature !== undefined) step.signature = signature;
  return rare === undefined ? step : Object.assign(step, rare);
}

export function packBody(out: Packer, body: Body | undefined): void {
  out.number(body?.encoding);
  if (body === undefined) return;
  out.text(body.signature);
  out.data(body.data);
}

export function unpackBody(from: Unpacker, allocate: Allocate): Body | undefined {
  const encoding = from.number() as Encoding | undefined;
  if (encoding === undefined) return undefined;
  const signature = from.text();
  const data = from.data(allocate);
  return signature === undefined ? { encoding, data } : { encoding, data, signature };
}

function packParent(out: Packer, parent: Parent | undefined): void {
  out.text(parent?.task);
  if (parent !== undefined) out.text(parent.run);
}

function unpackParent(from: Unpacker): Parent | undefined {
  const task = from.name();
  return task === undefined ? undefined : { task, run: from.name()! };
}

function packRetry(out: Packer, retry: Retry | undefined): void {
  out.flag(retry !== undefined);
  if (retry === undefined) return;
  out.number(retry.maxAttempts);
  out.number(retry.base);
  out.number(retry.cap);
}

function unpackRetry(from: Unpacker): Retry | undefined {
  return from.flag() && { maxAttempts: from.number(), base: from.number(), cap: from.number() };
}
