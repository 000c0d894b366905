import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import zlib from 'node:zlib';
import * as fc from 'fast-check';
import wabt from 'wabt';
import { batchChecksumHolds, forgetBatch, sealFrames } from '../../../../lib/wire/batch-checksum.js';
import {
  checksumHolds,
  checksumSeed,
  crc32,
  crc32OfBytes,
  frameChecksum,
  sealFrame,
} from '../../../../lib/wire/checksum.js';
import { CHECKSUM_WASM } from '../../../../lib/wire/checksum-wasm.js';
import {
  DEFAULT_MAX_PAYLOAD,
  HEADER_SIZE,
  OFFSET_CHECKSUM,
  OFFSET_TOTAL,
  writeU32,
} from '../../../../lib/wire/frame.js';

const reference = zlib.crc32;

describe('checksum', () => {
  it('is 0xcbf43926 for the check text of the standard', () => {
    assert.equal(crc32(Buffer.from('123456789'), 0, 9, 0), 0xcbf43926);
  });

  it('matches zlib for any range of bytes and any start value', async () => {
    await fc.assert(
      fc.property(
        fc.uint8Array({ maxLength: 200 }),
        fc.nat(),
        fc.nat(),
        fc.nat(0xffffffff),
        (b, i, j, from) => {
          const start = i % (b.length + 1);
          const end = start + (j % (b.length - start + 1));
          // For empty input, zlib returns 0 regardless of the start value.
          assert.equal(
            crc32(b, start, end, from),
            start === end ? from : reference(b.subarray(start, end), from),
          );
        },
      ),
    );
  });

  it('continues from an earlier result', async () => {
    await fc.assert(
      fc.property(fc.uint8Array(), fc.nat(), (b, i) => {
        const cut = i % (b.length + 1);
        assert.equal(crc32(b, cut, b.length, crc32(b, 0, cut, 0)), crc32(b, 0, b.length, 0));
      }),
    );
  });

  it('is the same for a large frame, which WebAssembly checks, also in shared memory', () => {
    for (const buffer of [new ArrayBuffer(5000), new SharedArrayBuffer(5000)]) {
      const b = new Uint8Array(buffer);
      for (let i = 0; i < b.length; i++) b[i] = i * 31;
      for (const seed of [0, -1, 0xffffffff]) {
        const head = crc32(b, 7, 7 + OFFSET_CHECKSUM, seed);
        assert.equal(frameChecksum(b, 7, 4000, seed), crc32(b, 7 + HEADER_SIZE, 4007, head));
      }
    }
  });

  it('matches zlib for bytes of each size around the limits of WebAssembly', () => {
    const b = Uint8Array.from({ length: 200_000 }, (_, i) => Math.imul(i, 0x9e3779b1) >>> 24);
    for (const limit of [320, 640, 65_536, 65_536 + 640, 3 * 65_536])
      for (let size = limit - 20; size <= limit + 20; size++) {
        const bytes = b.subarray(3, 3 + size);
        assert.equal(crc32OfBytes(bytes, 0xfedcba98), reference(bytes, 0xfedcba98), `${size} bytes`);
      }
  });

  it('seeds with sender, zero byte and topic', async () => {
    await fc.assert(
      fc.property(fc.string({ unit: 'grapheme' }), fc.string({ unit: 'grapheme' }), (sender, topic) => {
        assert.equal(checksumSeed(sender, topic), reference(Buffer.from(`${sender}\0${topic}`)));
      }),
    );
  });

  it('tells apart pairs that are the same text when joined', () => {
    assert.notEqual(checksumSeed('ab', 'c'), checksumSeed('a', 'bc'));
  });

  it('covers everything except itself and the hop fields', async () => {
    await fc.assert(
      fc.property(
        fc.uint8Array({ minLength: HEADER_SIZE, maxLength: 120 }),
        fc.nat(),
        fc.nat(0xffffffff),
        (b, at, seed) => {
          sealFrame(b, 0, b.length, seed);
          assert.ok(checksumHolds(b, 0, b.length, seed));
          const before = frameChecksum(b, 0, b.length, seed);
          const i = at % b.length;
          b[i] ^= 1;
          const covered = i < 28 || i >= HEADER_SIZE;
          assert.equal(frameChecksum(b, 0, b.length, seed) !== before, covered);
          assert.equal(checksumHolds(b, 0, b.length, seed), !covered && i >= 32);
        },
      ),
    );
  });
});

describe('batchChecksumHolds', () => {
  it('agrees with the checksum of single frames, whatever the sizes, offsets and seeds', async () => {
    await fc.assert(
      fc.property(
        fc.array(fc.integer({ min: HEADER_SIZE, max: 900 }), { minLength: 1, maxLength: 60 }),
        fc.nat(0xffffffff),
        (sizes, seed) => {
          const batch = new Uint8Array(sizes.reduce((sum, size) => sum + size, 0)).map(
            (_, i) => (i * 7919) >>> 3,
          );
          forgetBatch();
          let at = 0;
          for (const size of sizes) {
            writeU32(batch, at + OFFSET_CHECKSUM, frameChecksum(batch, at, size, seed));
            at += size;
          }
          at = 0;
          for (const size of sizes) {
            assert.equal(batchChecksumHolds(batch, at, size, seed), true);
            assert.equal(batchChecksumHolds(batch, at, size, seed ^ 1), false);
            at += size;
          }
        },
      ),
    );
  });

  it('matches zlib for frames of any size up to a whole batch, and notices a damaged byte', () => {
    const noise = createHash('shake256', { outputLength: DEFAULT_MAX_PAYLOAD }).digest();
    const aroundTheFold = Array.from({ length: 64 }, (_, i) => 660 + i);
    // A long frame comes first, so that its quotient lies behind the shorter ones.
    for (const size of [DEFAULT_MAX_PAYLOAD, DEFAULT_MAX_PAYLOAD - 1, 16_424, 4137, ...aroundTheFold]) {
      const frame = Uint8Array.from(noise.subarray(0, size));
      const head = reference(frame.subarray(0, OFFSET_CHECKSUM), size);
      writeU32(frame, OFFSET_CHECKSUM, reference(frame.subarray(HEADER_SIZE), head));
      assert.equal(batchChecksumHolds(frame, 0, size, size), true, `${size} bytes`);
      for (const damaged of [HEADER_SIZE, size >> 1, size - 301, size - 1]) {
        const copy = frame.slice();
        copy[damaged] ^= 1;
        assert.equal(batchChecksumHolds(copy, 0, size, size), false, `byte ${damaged} of ${size}`);
      }
    }
  });

  it('accepts frames from sealFrames, in any part of a large or small batch', async () => {
    await fc.assert(
      fc.property(
        fc.array(fc.record({ size: fc.integer({ min: HEADER_SIZE, max: 900 }), seed: fc.nat(0xffffffff) }), {
          minLength: 1,
          maxLength: 80,
        }),
        fc.nat(200),
        (frames, before) => {
          const batch = new Uint8Array(before + frames.reduce((sum, { size }) => sum + size, 0) + 9).fill(7);
          let at = before;
          for (const { size, seed } of frames) {
            writeU32(batch, at + OFFSET_TOTAL, size);
            writeU32(batch, at + OFFSET_CHECKSUM, seed);
            at += size;
          }
          sealFrames(batch, before, at);
          forgetBatch();
          at = before;
          for (const { size, seed } of frames) {
            assert.equal(batchChecksumHolds(batch, at, size, seed), true);
            at += size;
          }
          assert.ok(batch.every((byte, i) => (i >= before && i < at) || byte === 7));
        },
      ),
    );
  });

  it('agrees with plain JavaScript on each frame of a burst, whichever byte is damaged', () => {
    const [SIZE, FRAMES, SEED] = [56, 12, 0x8badf00d];
    const burst = new Uint8Array(SIZE * FRAMES).fill(3);
    for (let at = 0; at < burst.length; at += SIZE) {
      writeU32(burst, at + OFFSET_TOTAL, SIZE);
      writeU32(burst, at + HEADER_SIZE, at);
      sealFrame(burst, at, SIZE, SEED);
    }
    for (let damaged = 0; damaged < burst.length; damaged++) {
      const batch = burst.slice();
      batch[damaged] ^= 0x90;
      for (let at = 0; at < batch.length; at += SIZE)
        assert.equal(batchChecksumHolds(batch, at, SIZE, SEED), checksumHolds(batch, at, SIZE, SEED));
    }
    assert.equal(batchChecksumHolds(burst, 0, SIZE, SEED), true);
    assert.equal(batchChecksumHolds(burst, SIZE, SIZE, SEED + 1), false);
  });

  it('stays correct when two batches alternate', () => {
    const batches = [1, 2, 3].map((n) => {
      const batch = new Uint8Array(1000).fill(n);
      writeU32(batch, OFFSET_CHECKSUM, frameChecksum(batch, 0, 1000, n));
      return batch;
    });
    for (const n of [1, 2, 1, 3, 2, 1]) assert.equal(batchChecksumHolds(batches[n - 1], 0, 1000, n), true);
  });

  it('uses the module that checksum.wat assembles to', async () => {
    const wat = readFileSync(new URL('../../../../../lib/wire/checksum.wat', import.meta.url), 'utf8');
    const module = (await wabt()).parseWat('checksum.wat', wat);
    assert.equal(Buffer.from(module.toBinary({}).buffer).toString('base64'), CHECKSUM_WASM);
  });
});
