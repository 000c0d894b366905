import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import * as fc from 'fast-check';
import { FlowbusError } from '../../../../lib/errors.js';
import type { TaskCall } from '../../../../lib/wire/calls/tasks.js';
import { unpackCall } from '../../../../lib/wire/compact-calls.js';
import { NUMBERED_KINDS } from '../../../../lib/wire/compact-record.js';
import { Encoding, HEADER_SIZE } from '../../../../lib/wire/frame.js';
import { Packer, Unpacker } from '../../../../lib/wire/packing.js';
import {
  MAX_READ_WAIT,
  TASK_EVENT_KINDS,
  type TaskAnswer,
  type TaskRecord,
} from '../../../../lib/wire/task.js';
import {
  addCompactCall,
  compactAnswerFrame,
  readCompactAnswer,
  readCompactCall,
  readTaskAnswer,
  readTaskCall,
  taskAnswerFrame,
  taskCallFrame,
} from '../../../../lib/wire/task-frames.js';
import { toHex, utf8 } from '../../../../lib/wire/text.js';
import { isUsual } from '../../../../lib/wire/usual-calls.js';

const ADDRESS = `${'0f'.repeat(10)}@capability:prüfen`;
const body = { encoding: Encoding.bytes, data: Uint8Array.of(0, 255, 34), signature: 'ab01' };
const parent = { task: ADDRESS, run: 'r1' };
const usage = { model: 'm', input: 1, output: 2 };
const ASK = { call: 'ask', to: 'capability:review', id: 'review-17', lane: 2, body } as const;
const STEP = { call: 'step', task: ADDRESS, run: 'r1', seq: 0 } as const;
const READ = { call: 'read', task: ADDRESS, after: 0 } as const;

const unsigned = { encoding: Encoding.text, data: utf8('x') };
const plainAddress = `${'0f'.repeat(10)}@agent:bob`;
const USUAL: TaskCall[] = [
  { ...ASK, body: unsigned },
  { ...READ, task: plainAddress, only: ['done'], wait: MAX_READ_WAIT, follow: true },
  { ...STEP, task: plainAddress, kind: 'done', brief: true, body: unsigned },
  {
    ...STEP,
    task: plainAddress,
    kind: 'checkpoint',
    brief: true,
    body: unsigned,
    checkpoint: { name: 'a', ms: 1 },
  },
];
const CALLS: TaskCall[] = [
  ...USUAL,
  ASK,
  { ...ASK, key: 'k', delay: 1, deadline: 2, conversation: 'c', tenant: 't', waitForWorker: true, parent },
  { ...ASK, labels: { a: '😀' }, headers: { b: 'x'.repeat(300), c: '' }, traceparent: 'p'.repeat(55) },
  { ...ASK, retry: {}, budget: { tokens: 0 } },
  { ...ASK, retry: { maxAttempts: 2, base: 3, cap: 4 } },
  { ...READ, after: Number.MAX_SAFE_INTEGER, only: [], run: 'r1', stopped: true },
  { ...READ, only: ['note', 'answer'], wait: 10, follow: true, live: true, patient: true, parent },
  { ...READ, input: true, history: true, take: true, spends: true },
  { ...STEP, kind: 'begin', durable: true },
  { ...STEP, kind: 'done' },
  { ...STEP, kind: 'text', body, textEnd: 3, onDemand: true },
  {
    ...STEP,
    kind: 'checkpoint',
    body,
    usage,
    checkpoint: { name: 'a', ms: 0, threw: true, midText: true, until: 0 },
  },
  { ...STEP, kind: 'suspended', ms: 5, waits: [{ for: 'time', name: 'nap' }] },
  { ...STEP, kind: 'failed', final: true, failure: { cause: 'timeout', message: '\ud800\n', stack: 'at x' } },
  { call: 'step', task: 'review-17', kind: 'answer', token: 't', question: 2, body, parent },
  { call: 'step', task: ADDRESS, kind: 'retry', fresh: true, budget: { tasks: 1 } },
  { call: 'step', task: ADDRESS, kind: 'retry', failedSteps: true },
];

const RECORD: TaskRecord = {
  address: ADDRESS,
  id: 'review-17',
  to: 'capability:prüfen',
  asker: 'ann',
  parent: null,
  depth: 0,
  conversation: null,
  state: 'waiting',
  worker: null,
  attempts: 0,
  steps: 0,
  question: null,
  createdAt: 1_800_000_000_000,
  startedAt: null,
  updatedAt: 1_800_000_000_001,
  endedAt: null,
  deadlineAt: null,
  error: null,
};

function payloadOf(call: TaskCall): Uint8Array {
  const out = new Packer();
  assert.ok(addCompactCall(out, 1, call));
  return out.packed.slice(HEADER_SIZE);
}

function given(call: object): object {
  const fields = Object.entries(call).filter(([, value]) => value !== undefined);
  return Object.fromEntries(
    fields.map(([name, value]) => [name, name === 'checkpoint' ? given(value) : value]),
  );
}

const read = (payload: Uint8Array) => given(readCompactCall(payload, 0, payload.length));

function readAsJson(call: TaskCall) {
  const frame = taskCallFrame(1, call);
  return given(readTaskCall(frame, HEADER_SIZE, frame.length));
}

describe('the frame compactTask', () => {
  it('gives the broker the same call as the frame task', () => {
    for (const call of CALLS) assert.deepEqual(read(payloadOf(call)), readAsJson(call));
  });

  it('gives the client the same answer as the frame task, without fields that are undefined', () => {
    const full: TaskRecord = {
      ...RECORD,
      ...{
        parent: ADDRESS,
        depth: 1,
        conversation: 'c',
        state: 'failed',
        worker: 'wes',
        attempts: 2,
        steps: 300,
      },
      ...{ question: 7, startedAt: 1, endedAt: 2, deadlineAt: 3, error: { cause: 'error', message: 'No.' } },
      ...{ suspended: { for: ['time'], until: null }, labels: { a: 'b' }, tenant: 't', budget: {} },
      usage: { tokens: 3, calls: 1, input: 1, output: 2, estimated: 0, models: {} },
    };
    const step = {
      n: 1,
      kind: 'begin',
      at: 5,
      from: 'wes',
      attempt: 0,
      encoding: Encoding.text,
      data: utf8(''),
    } as const;
    const steps = [step, { ...step, ...body, textEnd: 3, usage, checkpoint: { name: 'a', ms: 1, until: 9 } }];
    const answers: TaskAnswer[] = [
      { task: RECORD, steps: [], after: 0 },
      { task: full, steps, after: 2, more: true, isRepeat: true, timeLeft: 1, onDemand: true, input: body },
    ];
    for (const answer of answers) {
      const [compact, json] = [compactAnswerFrame(1, answer), taskAnswerFrame(1, answer)];
      assert.deepEqual(
        readCompactAnswer(compact, HEADER_SIZE, compact.length),
        readTaskAnswer(json, HEADER_SIZE, json.length),
      );
    }
  });

  it('answers a brief step in a few bytes', () => {
    const frame = compactAnswerFrame(1, { task: RECORD, steps: [], after: 7, onDemand: true }, true);
    assert.deepEqual([...frame.subarray(HEADER_SIZE)], [0, 8, 0, 1]);
    assert.deepEqual(given(readCompactAnswer(frame, HEADER_SIZE, frame.length)), {
      after: 7,
      onDemand: true,
    });
  });

  it('is refused for the same faults as the frame task', () => {
    const faulty = [
      { ...ASK, id: 'line\nbreak' },
      { ...ASK, id: ADDRESS },
      { ...ASK, to: 'nobody' },
      { ...ASK, lane: 5 },
      { ...ASK, labels: Object.fromEntries([['__proto__', 'x']]) },
      { ...ASK, body: { ...body, encoding: 9 } },
      { ...ASK, body: { ...body, signature: 'no hex' } },
      { ...STEP, kind: 'child' },
      { ...STEP, kind: 'done', run: undefined },
      { ...STEP, kind: 'failed', failure: 'text' },
    ] as TaskCall[];
    for (const call of faulty) {
      assert.throws(() => readAsJson(call), { code: 'BAD_CONTROL' });
      assert.throws(() => read(payloadOf(call)), { code: 'BAD_CONTROL' });
    }
  });

  it('does not let a client set the fields of a read that belong to the broker', () => {
    const call = read(payloadOf({ ...READ, tag: 1, ends: 2, values: true }));
    assert.deepEqual(call, readAsJson(READ));
  });

  it('leaves a call to the frame task if it would change one of its values', () => {
    const inexact = [
      { ...ASK, id: 'half \ud83d' },
      { ...ASK, delay: 0.5 },
      { ...READ, after: -1 },
      { ...READ, only: ['unknown'] },
    ] as TaskCall[];
    const out = new Packer();
    addCompactCall(out, 1, ASK);
    const before = out.packed.slice();
    for (const call of inexact) assert.equal(addCompactCall(out, 2, call), false);
    assert.deepEqual(out.packed, before);
  });

  it('gets BAD_CONTROL when it is cut off or too long, and no other error when it is damaged', async () => {
    assert.throws(() => read(Uint8Array.of(...payloadOf(ASK), 0)), { code: 'BAD_CONTROL' });
    for (const payload of CALLS.map(payloadOf))
      for (let end = 0; end < payload.length; end++)
        assert.throws(() => readCompactCall(payload, 0, end), { code: 'BAD_CONTROL' });
    const damage = fc.array(fc.tuple(fc.nat(), fc.nat(255)), { minLength: 1, maxLength: 4 });
    const property = fc.property(fc.constantFrom(...CALLS), damage, (call, changes) => {
      const payload = payloadOf(call);
      for (const [at, byte] of changes) payload[at % payload.length] = byte;
      try {
        read(payload);
      } catch (error) {
        assert.ok(error instanceof FlowbusError && error.code === 'BAD_CONTROL', error as Error);
      }
    });
    await fc.assert(property, { seed: 1, numRuns: 2000 });
  });

  it('skips the parser only for calls that the parser would pass unchanged', () => {
    assert.ok(USUAL.every(isUsual));
    for (const payload of USUAL.map(payloadOf))
      for (let at = 0; at < payload.length; at++)
        for (const byte of [0, 1, 2, 5, 9, 10, 32, 42, 46, 64, 127]) {
          const changed = payload.with(at, byte);
          let call: TaskCall;
          try {
            const from = new Unpacker().open(changed, 0, changed.length);
            call = unpackCall(from);
            from.close();
          } catch {
            continue;
          }
          if (isUsual(call)) assert.deepEqual(read(changed), readAsJson(call));
        }
  });

  it('has the bytes and the kinds that the protocol shows', () => {
    const protocol = readFileSync(
      new URL('../../../../../docs/implementers/protocol.md', import.meta.url),
      'utf8',
    );
    const ask = { ...ASK, to: 'agent:bob', id: 't1', body: { encoding: Encoding.text, data: utf8('hi') } };
    assert.ok(protocol.includes(toHex(payloadOf(ask)).replace(/..(?!$)/g, '$& ')));
    assert.ok(protocol.includes(NUMBERED_KINDS.map((kind) => `\`${kind}\``).join(', ')));
    assert.deepEqual([...NUMBERED_KINDS].sort(), [...TASK_EVENT_KINDS].sort());
  });
});

describe('packed values', () => {
  it('come back unchanged, also names that share a place in the cache', async () => {
    const text = fc.oneof(fc.string({ unit: 'binary', maxLength: 200 }), fc.stringMatching(/^a[a-cä]{3}z$/));
    const values = fc.array(fc.tuple(fc.option(fc.maxSafeNat(), { nil: undefined }), text), {
      maxLength: 20,
    });
    const property = fc.property(values, (given) => {
      const out = new Packer();
      for (const [number, name] of given) {
        out.number(number);
        out.text(name);
      }
      const from = new Unpacker().open(out.bytes, 0, out.at);
      assert.deepEqual(
        given.map(() => [from.number(), from.name()]),
        given,
      );
    });
    await fc.assert(property, { seed: 1 });
  });
});
