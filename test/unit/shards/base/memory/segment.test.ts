import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import {
  closeSync,
  existsSync,
  openSync,
  readdirSync,
  readFileSync,
  statfsSync,
  truncateSync,
  utimesSync,
  writeFileSync,
  writeSync,
} from 'node:fs';
import { totalmem } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { FlowbusError } from '../../../../../lib/errors.js';
import { HELD, segmentBytes } from '../../../../../shards/base/memory/layout.js';
import { isDead, thisProcess } from '../../../../../shards/base/memory/owner.js';
import {
  attachSegment,
  createSegment,
  freeSharedMemory,
  removeSegment,
  removeStaleSegments,
} from '../../../../../shards/base/memory/segment.js';
import { needsLinux } from '../../../../support/linux.js';
import { tempDir } from '../../../../support/temp-dir.js';

const SIZES = {
  workers: 3,
  metricsBytes: 100,
  urgentBytes: 1024,
  bulkBytes: 4096,
  historyBytes: 0,
  retainedBytes: 0,
};
const MODULE = new URL('../../../../../shards/base/memory/segment.js', import.meta.url).href;

/** A process that lives until its input ends, and runs `code` first. */
async function spawnOwner(code: string, args: string[]): Promise<ReturnType<typeof spawn>> {
  const child = spawn(
    process.execPath,
    ['--input-type=module', '-e', `${code}; console.log('ready'); process.stdin.resume();`, ...args],
    { stdio: ['pipe', 'pipe', 'inherit'] },
  );
  await once(child.stdout!, 'data');
  return child;
}

async function kill(child: ReturnType<typeof spawn>): Promise<void> {
  child.kill('SIGKILL');
  if (child.exitCode === null && child.signalCode === null) await once(child, 'exit');
}

describe('segment', () => {
  let dir: string;

  beforeEach(() => {
    dir = tempDir('segment');
  });

  it('is a file of zeros behind its header, readable for its owner alone', () => {
    const path = createSegment({ dir, instance: 'a-1', sizes: SIZES });
    assert.equal(path, join(dir, 'flowbus-a-1'));
    const bytes = readFileSync(path);
    assert.equal(bytes.length, segmentBytes(SIZES));
    assert.ok(bytes.subarray(128).every((byte) => byte === 0));
    removeSegment(path);
    assert.deepEqual(readdirSync(dir), []);
    removeSegment(path);
  });

  it('exposes sizes, owner, words and metrics to a process that attaches', async () => {
    const path = createSegment({ dir, instance: 'a', sizes: SIZES });
    const [one, two] = [await attachSegment(path), await attachSegment(path)];
    assert.deepEqual(one.sizes, SIZES);
    assert.deepEqual(one.owner, thisProcess());
    assert.equal(one.buffer.byteLength, segmentBytes(SIZES));

    Atomics.store(one.words, one.asleepIndex(2), 1);
    assert.equal(Atomics.load(two.words, two.asleepIndex(2)), 1);
    assert.equal(Atomics.load(two.words, two.asleepIndex(1)), 0);

    const { buffer, offset, length } = one.metrics(2);
    new Uint8Array(buffer, offset, length).fill(7);
    const seen = two.metrics(2);
    assert.equal(seen.length, 100);
    assert.ok(new Uint8Array(seen.buffer, seen.offset, seen.length).every((byte) => byte === 7));
    assert.throws(() => one.metrics(3), RangeError);
    assert.throws(() => one.asleepIndex(-1), RangeError);
  });

  it('does not replace an existing segment, and requires a plain name', () => {
    createSegment({ dir, instance: 'a', sizes: SIZES });
    assert.throws(() => createSegment({ dir, instance: 'a', sizes: SIZES }), { code: 'EEXIST' });
    assert.throws(() => createSegment({ dir, instance: '../a', sizes: SIZES }), { code: 'BAD_CONFIG' });
  });

  it('says how much space is needed when it runs out, and leaves no file', () => {
    let room = 500;
    const write = (
      fd: number,
      bytes: Uint8Array,
      offset: number,
      length: number,
      position: number,
    ): number => {
      if (room === 0) throw Object.assign(new Error('no space'), { code: 'ENOSPC' });
      const most = Math.min(length, room);
      room -= most;
      return writeSync(fd, bytes, offset, most, position);
    };
    assert.throws(
      () => createSegment({ dir, instance: 'a', sizes: SIZES, write }),
      (error: unknown) => {
        assert.ok(error instanceof FlowbusError);
        assert.equal(error.code, 'SHARED_MEMORY_FULL');
        assert.match(
          error.message,
          new RegExp(`takes ${segmentBytes(SIZES)} bytes of ${dir}, where \\d+ are free`),
        );
        return true;
      },
    );
    assert.deepEqual(readdirSync(dir), []);
  });

  it('is refused when it is another file, half written or truncated', async () => {
    const path = createSegment({ dir, instance: 'a', sizes: SIZES });
    const good = readFileSync(path);
    for (const offset of [0, 4, 8, 28, 40]) {
      const bad = Buffer.from(good);
      bad[offset] ^= 1;
      writeFileSync(path, bad);
      await assert.rejects(attachSegment(path), /is not a segment/);
    }
    writeFileSync(path, good);
    truncateSync(path, good.length - 1);
    await assert.rejects(attachSegment(path), /is not a segment/);
    truncateSync(path, 3);
    await assert.rejects(attachSegment(path), /is not a segment/);
    await assert.rejects(attachSegment(join(dir, 'none')), { code: 'ENOENT' });
  });

  it('is removed once its owner is dead, not before', async () => {
    const code = `const { createSegment } = await import(process.argv[1]);
      createSegment({ dir: process.argv[2], instance: 'other', sizes: JSON.parse(process.argv[3]) })`;
    const owner = await spawnOwner(code, [MODULE, dir, JSON.stringify(SIZES)]);
    try {
      createSegment({ dir, instance: 'mine', sizes: SIZES });
      writeFileSync(join(dir, 'another-file'), '');
      assert.deepEqual(removeStaleSegments(dir), []);
    } finally {
      await kill(owner);
    }
    assert.deepEqual(removeStaleSegments(dir), [join(dir, 'flowbus-other')]);
    assert.deepEqual(readdirSync(dir).sort(), ['another-file', 'flowbus-mine']);
  });

  it('is removed when its owner’s id belongs to a younger process', () => {
    const path = createSegment({ dir, instance: 'a', sizes: SIZES });
    const bytes = readFileSync(path);
    bytes.writeDoubleLE(bytes.readDoubleLE(32) - 1, 32);
    bytes.writeInt32LE(0, HELD);
    writeFileSync(path, bytes);
    assert.deepEqual(removeStaleSegments(dir), [path]);
  });

  it('is removed when its owner was killed in another container, not before', async () => {
    const code = `const { createSegment } = await import(process.argv[1]);
      createSegment({ dir: process.argv[2], instance: 'other', sizes: JSON.parse(process.argv[3]) })`;
    const owner = await spawnOwner(code, [MODULE, dir, JSON.stringify(SIZES)]);
    const path = join(dir, 'flowbus-other');
    const fd = openSync(path, 'r+');
    writeSync(fd, Buffer.from(new Float64Array([1]).buffer), 0, 8, 48);
    closeSync(fd);
    const before = removeStaleSegments(dir);
    await kill(owner);
    assert.deepEqual([before, removeStaleSegments(dir)], [[], [path]]);
  });

  it('is left alone when its owner is in another container and file locks are unavailable', () => {
    const path = createSegment({ dir, instance: 'a', sizes: SIZES });
    const bytes = readFileSync(path);
    bytes.writeInt32LE(1 << 23, 24);
    bytes.writeDoubleLE(1, 48);
    bytes.writeInt32LE(0, HELD);
    writeFileSync(path, bytes);
    assert.deepEqual(removeStaleSegments(dir), []);
  });

  it('is left alone without a header while it may be under construction', () => {
    const path = join(dir, 'flowbus-new');
    writeFileSync(path, '');
    assert.deepEqual(removeStaleSegments(dir), []);
    utimesSync(path, new Date(0), new Date(0));
    assert.deepEqual(removeStaleSegments(dir), [path]);
    assert.equal(existsSync(path), false);
  });

  it('stays mapped after its name is gone', async () => {
    const path = createSegment({ dir, instance: 'a', sizes: SIZES });
    const segment = await attachSegment(path);
    removeSegment(path);
    assert.equal(Atomics.add(segment.words, segment.asleepIndex(0), 1), 0);
    assert.equal(Atomics.load(segment.words, segment.asleepIndex(0)), 1);
  });

  it('measures free space on the file system and in the memory limit', () => {
    const free = freeSharedMemory(dir);
    const { blocks, bsize } = statfsSync(dir);
    assert.ok(free > 0 && free <= Math.min(blocks * bsize, totalmem()), String(free));
  });
});

describe('owner', () => {
  it('is dead when its process ended or its id was reused, but not when out of sight', () => {
    const owner = thisProcess();
    assert.equal(isDead(owner), false);
    assert.equal(isDead({ ...owner, start: owner.start + 1 }), true);
    // Ids end below 2^22.
    assert.equal(isDead({ ...owner, pid: 1 << 23 }), true);
    assert.equal(isDead({ ...owner, pid: 1 << 23, namespace: owner.namespace + 1 }), false);
  });

  it('is dead when its process has ended and the parent has not noticed', async function () {
    needsLinux(this, '/proc');
    const parent = spawn('sh', ['-c', 'sleep 60 & echo $!; exec sleep 60']);
    try {
      const [line] = (await once(parent.stdout, 'data')) as [Buffer];
      const pid = Number(line);
      const stat = (id: number | undefined) => readFileSync(`/proc/${id}/stat`, 'latin1').split(' ');
      // The shell itself would notice.
      while (stat(parent.pid)[1] !== '(sleep)') await sleep(5);
      const owner = { ...thisProcess(), pid, start: Number(stat(pid)[21]) };
      assert.equal(isDead(owner), false);
      process.kill(pid, 'SIGKILL');
      while (stat(pid)[2] !== 'Z') await sleep(5);
      assert.equal(isDead(owner), true);
    } finally {
      parent.kill();
    }
  });
});
