import assert from 'node:assert/strict';
import type { TaskCall } from '../../../../lib/wire/calls/tasks.js';
import { callFrom } from '../../../../lib/wire/client-call.js';
import { Fields } from '../../../../lib/wire/fields.js';
import { Encoding, HEADER_SIZE, writeU32 } from '../../../../lib/wire/frame.js';
import type { Body, ListCall, TaskAnswer, TaskPage, TaskRecord } from '../../../../lib/wire/task.js';
import {
  readTaskAnswer,
  readTaskCall,
  taskAnswerFrame,
  taskCallFrame,
} from '../../../../lib/wire/task-frames.js';
import { utf8 } from '../../../../lib/wire/text.js';

const ADDRESS = `${'0f'.repeat(10)}@capability:review`;
const BODY: Body = { encoding: Encoding.bytes, data: Uint8Array.of(0, 255, 34), signature: 'ab01' };
const ASK = { call: 'ask', to: 'capability:review', id: 'review-17', lane: 2 } as const;
const STEP = { call: 'step', task: ADDRESS, run: 'r1' } as const;

/** Leaves out the fields that are undefined. */
const given = (value: object) => Object.fromEntries(Object.entries(value).filter(([, v]) => v !== undefined));
const read = (frame: Uint8Array) => readTaskCall(frame, HEADER_SIZE, frame.length);

describe('the frame task', () => {
  it('carries each call unchanged', () => {
    const parent = { task: ADDRESS, run: 'r1' };
    const calls: (TaskCall | ListCall)[] = [
      {
        ...ASK,
        body: BODY,
        key: 'k',
        delay: 1,
        deadline: 2,
        headers: { a: 'ä' },
        waitForWorker: true,
        parent,
      },
      { call: 'read', task: 'review-17', after: 3, only: ['answer', 'note'], wait: 10_000, run: 'r1' },
      { ...STEP, kind: 'text', seq: 4, body: BODY },
      { ...STEP, kind: 'later', ms: 0 },
      { ...STEP, kind: 'failed', failure: { cause: 'timeout', message: '\ud800\n', stack: 'at x' } },
      { call: 'step', task: ADDRESS, kind: 'answer', token: 't', question: 2, body: BODY, parent },
    ];
    for (const call of calls) assert.deepEqual(given(read(taskCallFrame(1, call))), call);
    const list = read(
      taskCallFrame(1, { call: 'list', filter: { states: ['done'] }, cursor: '1.c', limit: 5 }),
    );
    assert.equal(
      JSON.stringify(list),
      '{"call":"list","filter":{"states":["done"]},"cursor":"1.c","limit":5}',
    );
  });

  it('carries answers and pages, and keeps no reference to the frame', () => {
    const task = { address: ADDRESS } as TaskRecord;
    const step = { n: 1, kind: 'text', at: 5, from: 'w', attempt: 1 } as const;
    const steps = [
      { ...step, encoding: Encoding.text, data: utf8('hello') },
      { ...step, n: 2, ...BODY },
    ];
    const counts = { waiting: 1, working: 0, asking: 0, done: 0, failed: 0, cancelled: 0 };
    const answers: (TaskAnswer | TaskPage)[] = [
      { task, steps, after: 2, input: BODY, isRepeat: true, timeLeft: 0 },
      { tasks: [task], cursor: null, counts, missing: ['b'] },
    ];
    for (const answer of answers) {
      const frame = taskAnswerFrame(1, answer);
      const copy = readTaskAnswer(frame, HEADER_SIZE, frame.length);
      frame.fill(0);
      assert.deepEqual(copy, answer);
    }
  });

  it('refuses a payload that is cut off anywhere, or whose head reaches past its end', () => {
    const frame = taskCallFrame(1, { ...ASK, body: BODY });
    for (let end = HEADER_SIZE; end < frame.length; end++)
      assert.throws(() => readTaskCall(frame, HEADER_SIZE, end), { code: 'BAD_CONTROL' });
    writeU32(frame, HEADER_SIZE, 0xffff_ffff);
    assert.throws(() => read(frame), { code: 'BAD_CONTROL' });
  });

  it('names the field that breaks a rule', () => {
    const bad: [string, object][] = [
      ['call', { call: 'drop' }],
      ['id', { ...ASK, id: ADDRESS }],
      ['id', { ...ASK, id: 'a\nb' }],
      ['id', { ...ASK, id: 'ä'.repeat(65) }],
      ['to', { ...ASK, to: 'group:ocr:page.*' }],
      ['to', { ...ASK, to: 'agent:a.b' }],
      ['to', { ...ASK, to: 'capability:*' }],
      ['to', { ...ASK, to: `capability:${'c'.repeat(65)}` }],
      ['deadline', { ...ASK, delay: 5, deadline: 5 }],
      ['conversation', { ...ASK, conversation: '\u001b[2J' }],
      ['parent.task', { ...ASK, parent: { task: 'review-17', run: 'r1' } }],
      ['task', { call: 'read', task: `${ADDRESS} x` }],
      ['wait', { call: 'read', task: ADDRESS, wait: 10_001 }],
      ['only', { call: 'read', task: ADDRESS, only: ['txt'] }],
      ['kind', { ...STEP, kind: 'child' }],
      ['run', { ...STEP, kind: 'done', run: null }],
      ['data', { ...STEP, kind: 'text' }],
      ['ms', { ...STEP, kind: 'later' }],
      ['failure', { ...STEP, kind: 'failed' }],
      ['failure.cause', { ...STEP, kind: 'failed', failure: { cause: 'deadline', message: '' } }],
      ['limit', { call: 'list', limit: 101 }],
      ['filter.states', { call: 'list', filter: { states: 'done' } }],
    ];
    for (const [field, call] of bad) {
      const message = new RegExp(`^task\\.${field} must be`);
      assert.throws(() => callFrom(new Fields(call, 'BAD_OPTION', 'task')), { code: 'BAD_OPTION', message });
    }
  });
});
