import assert from 'node:assert/strict';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { Packer } from '../../../../../lib/wire/packing.js';
import { MarkForm, markOf, TASK_EXTENSION } from '../../../../../lib/wire/task-mark.js';
import { toHex, utf8 } from '../../../../../lib/wire/text.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import {
  type Frame,
  type Mark,
  packMark,
  readMark,
  withRecord,
} from '../../../../../shards/stored/marks/mark.js';
import { MarkWriter } from '../../../../../shards/stored/marks/mark-writer.js';

const MAILBOX = 'capability:a';
const JOB: Mark = {
  task: {
    address: `${'0f'.repeat(10)}@${MAILBOX}`,
    id: 'the-id',
    to: MAILBOX,
    asker: 'ann',
    parent: `${'1e'.repeat(10)}@agent:b`,
    depth: 1,
    conversation: 'the-conversation',
    state: 'waiting',
    worker: null,
    attempts: 0,
    steps: 0,
    question: null,
    createdAt: 1000,
    startedAt: null,
    updatedAt: 1000,
    endedAt: null,
    deadlineAt: 9000,
    error: null,
    labels: { user: 'the-label' },
    tenant: 'the-tenant',
    budget: { tokens: 5 },
  },
  parentRound: 1,
  parentAt: 500,
  hasDurableParent: true,
  lineage: { account: 'the-account', hasBudget: true, asker: 'the-root' },
};
const STEP: Mark = {
  ...JOB,
  task: {
    ...JOB.task,
    state: 'working',
    worker: 'wes',
    attempts: 1,
    steps: 2,
    startedAt: 1001,
    // The clock has gone back.
    updatedAt: 990,
  },
  ...{ kind: 'checkpoint', from: 'wes', run: 'r', seq: 0, last: 2, round: 3, isDurable: true, isRead: true },
  ...{ token: 't', textEnd: 4, checkpoint: { name: 'c', ms: 5 }, usage: { model: 'm', input: 1, output: 2 } },
};
const CONTENT = { lane: 2, encoding: Encoding.text, payload: utf8('payload'), extensions: { key: 'k' } };

const asFrame = (bytes: Uint8Array): Frame => ({ bytes, start: 0, end: bytes.length });
/** As releases before 0.3.0 have stored it. */
const asJson = (mark: Mark): Uint8Array =>
  new FrameWriter(65_536).publish({
    ...CONTENT,
    topic: 't',
    sender: 0,
    from: 'flowbus',
    ignorable: { type: TASK_EXTENSION, value: utf8(JSON.stringify(mark)) },
  });
const frameOf = (mark: Mark, form: MarkForm) =>
  asFrame(form === MarkForm.json ? asJson(mark) : new MarkWriter().write(mark, form, CONTENT));
const defined = (value: unknown) => JSON.parse(JSON.stringify(value));

function hexOf(mark: Mark, form: MarkForm): string {
  const out = new Packer();
  packMark(out, mark, form);
  return toHex(out.packed);
}

describe('the mark of a message', () => {
  it('comes back unchanged in both whole forms, and a worker reads the record and the run', () => {
    for (const form of [MarkForm.whole, MarkForm.json]) {
      const frame = frameOf(STEP, form);
      assert.deepEqual(defined(readMark(frame)), STEP);
      const { task, run } = markOf(frame.bytes, 0, frame.end)!;
      assert.deepEqual({ task, run }, { task: STEP.task, run: 'r' });
    }
  });

  it('repeats nothing that the asker has given if it is brief, and the job completes it', () => {
    const frame = frameOf(STEP, MarkForm.brief);
    assert.doesNotMatch(Buffer.from(frame.bytes).toString('latin1'), /the-/);
    assert.deepEqual(defined(withRecord(readMark(frame, MAILBOX)!, JOB)), STEP);
  });

  it('has the bytes that data directories of format 4 hold', () => {
    assert.equal(
      hexOf(JOB, MarkForm.whole),
      '01223066306630663066306630663066306630663066406361706162696c6974793a61077468652d6964117468652d636f6e766572736174696f6ea9460205757365720a7468652d6c6162656c0b7468652d74656e616e740d7b22746f6b656e73223a357de90704616e6e1d3165316531653165316531653165316531653165406167656e743a620201000101000001000000000000000000000000000002f50301010c7468652d6163636f756e7401097468652d726f6f74',
    );
    assert.equal(
      hexOf(STEP, MarkForm.brief),
      '02153066306630663066306630663066306630663066e90704616e6e1d3165316531653165316531653165316531653165406167656e743a620202047765730203000314000002722d7b227573616765223a7b226d6f64656c223a226d222c22696e707574223a312c226f7574707574223a327d7d0b010103040101027405026306000000',
    );
  });
});
