import assert from 'node:assert/strict';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { type InParts, noticeOf, standInValue } from '../../../../../lib/wire/stand-in.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { KeptPayloads } from '../../../../../shards/stored/mailboxes/kept-payloads.js';
import { partFrame } from '../../../../../shards/stored/mailboxes/part-frames.js';

const SECRET = 'ab'.repeat(16);
const TEXT = '0123456789';
const STAND_IN: InParts = {
  encoding: Encoding.text,
  size: TEXT.length,
  length: TEXT.length,
  isPacked: false,
  address: `${SECRET}@pool:0:n`,
};

describe('the payloads of a mailbox', () => {
  const writer = new FrameWriter(1024);
  const { now } = performance;
  let offset = 0;
  let removed: number;
  let home: { role: { isOutranked: boolean }; dormant: null; remove(entry: MailboxEntry): void };
  let payloads: KeptPayloads;

  beforeEach(() => {
    removed = 0;
    home = {
      role: { isOutranked: false },
      dormant: null,
      remove: (entry) => {
        removed++;
        payloads.left(entry);
      },
    };
    payloads = new KeptPayloads(home);
  });
  afterEach(() => {
    performance.now = now;
  });

  const entryOf = (from: string, frame: Uint8Array): MailboxEntry =>
    new MailboxEntry().fill(++offset, 2, from, '', '', frame, 0, frame.length, 0, Infinity, 0);

  function addParts(offsets = [4, 0, 8]): void {
    for (const at of offsets)
      payloads.addPart(
        entryOf('flowbus', partFrame(writer, SECRET, at, Buffer.from(TEXT.slice(at, at + 4)))),
      );
  }

  function addStandIn(): MailboxEntry {
    const message = { topic: 'files', sender: 1, from: 'alice', lane: 2, encoding: Encoding.json };
    const extensions = { standIn: standInValue(STAND_IN) };
    const entry = entryOf('alice', writer.publish({ ...message, payload: noticeOf(STAND_IN), extensions }));
    payloads.claim(entry, STAND_IN);
    return entry;
  }

  function checkAfter(ms: number, isMoving = false): void {
    const then = performance.now() + ms;
    performance.now = () => then;
    payloads.check(isMoving);
  }

  const text = (from: number, length: number): string | undefined =>
    payloads.read(SECRET, from, length)?.data.reduce((all, code) => all + String.fromCharCode(code), '');

  it('gives any range once a stand-in names the payload, whichever came first', () => {
    addParts([4]);
    assert.equal(text(4, 4), undefined);
    addStandIn();
    assert.deepEqual([payloads.has(STAND_IN), text(0, 4)], [false, undefined]);
    addParts();
    assert.deepEqual([payloads.has(STAND_IN), removed], [true, 1]);
    assert.deepEqual([text(0, 4), text(3, 6), text(9, 4), text(10, 4)], ['0123', '345678', '9', undefined]);
    assert.deepEqual(payloads.read(SECRET, 0, 1)?.readers, { topic: 'files', owner: 'alice' });
  });

  it('removes the parts with the last message that names them', () => {
    addParts();
    const [job, input] = [addStandIn(), addStandIn()];
    payloads.left(job);
    checkAfter(61_000);
    assert.equal(Buffer.from(payloads.bytesOf(input)!).toString(), TEXT);
    payloads.left(input);
    assert.equal(removed, 3);
  });

  it('removes parts that no message names after a minute, unless the mailbox is moving', () => {
    addParts();
    checkAfter(61_000, true);
    checkAfter(59_000);
    assert.equal(removed, 0);
    checkAfter(2000);
    assert.deepEqual([removed, payloads.hasUnclaimed], [3, false]);
  });

  it('keeps the parts that have yet to follow their stand-in to another home', () => {
    addParts();
    home.role.isOutranked = true;
    payloads.left(addStandIn());
    assert.equal(removed, 0);
  });
});
