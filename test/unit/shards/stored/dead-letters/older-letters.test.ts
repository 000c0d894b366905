import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { cpSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { writeU32 } from '../../../../../lib/wire/frame.js';
import { journalDir, lettersDir, segmentsIn } from '../../../../../shards/stored/journal/directory.js';
import { Journal } from '../../../../../shards/stored/journal/journal.js';
import { Restorer } from '../../../../../shards/stored/mailboxes/restorer.js';
import { rewriteJournals } from '../../../../../shards/stored/resharding/rewrite.js';
import { standInFrame } from '../../../../support/stand-in-frame.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { frameOf } from '../../cluster.js';
import { EVERY, twoShards } from '../../two-shards.js';

const HOUR = 3_600_000;
const PART = 63 * 1024;
const PAYLOAD = randomBytes(100_000);

describe('the dead letters of release 0.4.0', () => {
  const pair = twoShards();
  const { restart, closeAll, runUntil, answered, shards } = pair;
  const diedAt = Date.now() - 5 * HOUR;
  const olderDir = (): string => lettersDir(journalDir(pair.dataDir, 0));

  /** Writes a small letter, a purged one and a large one. Then the clock is set an hour ahead. */
  function writeOlder(dir: string): void {
    const journal = new Journal({ dir, fsync: 'never', maxBytes: 0 });
    journal.open(new Restorer(), () => {});
    const record = (mailbox: number, offset: number, bytes: Uint8Array): void =>
      void journal.message({
        ...{ mailbox, offset, lane: 2, from: 'p', topic: 'work.x', storedAt: 5, deadline: 0 },
        ...{ bytes, start: 0, end: bytes.length, idStart: 0, idEnd: 0 },
      });
    const letter = (offset: number, frame: Uint8Array, partsChecksum?: number): void => {
      const note = { kind: 'unknown-error', cause: 'attempts', mailbox: 'agent:a', diedAt, failures: 2 };
      const text = JSON.stringify({ ...note, attempts: [], lives: [], partsChecksum });
      const bytes = Buffer.concat([Buffer.alloc(4), Buffer.from(text), frame]);
      writeU32(bytes, 0, text.length);
      record(0, offset, bytes);
    };
    letter(diedAt, frameOf(1, 'work.x', 1, 'p', 2, 'small'));
    letter(diedAt + 1, frameOf(1, 'work.x', 1, 'p', 2, 'purged'));
    journal.gone(0, { offset: diedAt + 1, segment: 1, stored: 0 });
    record(1, diedAt + 2, PAYLOAD.subarray(0, PART));
    record(2, diedAt + 2, PAYLOAD.subarray(PART));
    letter(diedAt + 2, standInFrame(PAYLOAD.length), crc32(PAYLOAD));
    journal.mailbox(0, JSON.stringify({ before: diedAt + 10, by: HOUR }));
    journal.close();
  }

  async function assertWhole(): Promise<void> {
    const { letters } = await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10));
    assert.deepEqual(
      letters.map(({ id, failures }) => [Number(id.split('-')[1]), failures]),
      [diedAt + 2, diedAt].map((number) => [number, 2]),
    );
    for (const letter of letters) assert.equal(letter.diedAt, diedAt + HOUR);
    assert.equal((await answered(shards[0].deadLetterAdmin.show(letters[1].id))).data, 'small');
    const large = shards.flatMap(({ mailboxes }) => mailboxes.letters.find(diedAt + 2) ?? []);
    assert.ok(PAYLOAD.equals(large[0].readPayload()!));
  }

  beforeEach(closeAll);

  it('move into a box with their ids and ages, and their files go', async () => {
    writeOlder(olderDir());
    await restart();
    await assertWhole();
    assert.deepEqual(segmentsIn(olderDir()), []);
    await restart();
    await assertWhole();
  });

  it('are there once, if a start has ended before it deleted their files', async () => {
    writeOlder(olderDir());
    await restart();
    closeAll();
    writeOlder(olderDir());
    await restart();
    await assertWhole();
  });

  it('keep their files while the disk has no room for the box', async () => {
    writeOlder(olderDir());
    let isFull = true;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (isFull) throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;
    await restart({ write });
    assert.deepEqual(segmentsIn(olderDir()), [1]);
    isFull = false;
    await runUntil(() => {
      shards[0].mailboxes.check();
      return segmentsIn(olderDir()).length === 0;
    });
    await restart();
    await assertWhole();
  });

  it('outlast a change of the number of shards', async () => {
    const dir = tempDir('older');
    writeOlder(lettersDir(journalDir(join(dir, 'from'), 2)));
    rewriteJournals({ from: join(dir, 'from'), to: join(dir, 'to'), shards: 2 });
    cpSync(join(dir, 'to'), pair.dataDir, { recursive: true });
    await restart();
    await assertWhole();
  });
});
