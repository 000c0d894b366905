import assert from 'node:assert/strict';
import { createCipheriv, hkdfSync } from 'node:crypto';
import { RecordCipher } from '../../../../discovery/network/record-cipher.js';
import { type AeadWithKey, agreesWithNode, nodeAead, probeOpenSsl } from '../../../../lib/aead.js';

const KEY = Buffer.alloc(32, 7);

function seal(cipher: RecordCipher, channel: number, plain: Uint8Array): Buffer {
  const out = Buffer.alloc(plain.length + 16);
  cipher.seal(channel, plain, out);
  return out;
}

for (const [way, aes] of Object.entries({ 'node:crypto': nodeAead, OpenSSL: probeOpenSsl() })) {
  if (aes === null) continue;
  describe(`the cipher of records, with ${way}`, () => {
    it('makes its keys and nonces as the page for implementers says', () => {
      const recordsPerKey = 3;
      const [sender, receiver] = [0, 1].map(() => new RecordCipher(KEY, aes, recordsPerKey));
      let key = KEY;
      for (const [i, size] of [1, 15, 16, 17, 100, 4096, 65_537, 66_560].entries()) {
        const [channel, count, plain] = [i % 2, i % recordsPerKey, Buffer.alloc(size, `record ${i}`)];
        if (i > 0 && count === 0)
          key = Buffer.from(hkdfSync('sha256', key, '', 'flowbus sealed 2 next key', 32));
        const cipher = createCipheriv(
          'aes-256-gcm',
          key,
          Uint8Array.of(channel, 0, 0, 0, count, 0, 0, 0, 0, 0, 0, 0),
        );
        const sealed = seal(sender, channel, plain);
        assert.ok(sealed.equals(Buffer.concat([cipher.update(plain), cipher.final(), cipher.getAuthTag()])));
        assert.ok(plain.equals(receiver.open(channel, sealed, 0, sealed.length)));
      }
    });

    it('refuses a record in which any bit is flipped', () => {
      for (let bit = 0; bit < 8 * (5 + 16); bit++) {
        const sealed = seal(new RecordCipher(KEY, aes), 1, Buffer.from('hello'));
        sealed[bit >> 3] ^= 1 << (bit & 7);
        assert.throws(() => new RecordCipher(KEY, aes).open(1, sealed, 0, sealed.length), /changed/);
      }
    });

    it('refuses to write behind the end of its buffer', () => {
      const memory = Buffer.alloc(200);
      const cipher = new RecordCipher(KEY, aes);
      assert.throws(() => cipher.seal(1, Buffer.alloc(100), memory.subarray(0, 50)), RangeError);
      assert.deepEqual(memory, Buffer.alloc(200));
    });
  });
}

describe('a key of records', () => {
  it('seals 2^20 records, each with a higher nonce', () => {
    const counts: number[] = [];
    const cipher = new RecordCipher(KEY, () => {
      const key = counts.push(0) - 1;
      return {
        seal: (nonce) => assert.equal((nonce as Buffer).readUInt32LE(4), counts[key]++),
        open: () => null,
      };
    });
    for (let i = 0; i < 2 ** 20 + 5; i++) cipher.seal(1, KEY, KEY);
    assert.deepEqual(counts, [2 ** 20, 5]);
  });
});

describe('the probe of a cipher', () => {
  const broken: Record<string, AeadWithKey> = {
    throws: () => assert.fail('no such function'),
    'ignores its key': () => nodeAead(KEY),
    'keeps its first nonce': (key) => {
      let first: Uint8Array;
      const seal = (nonce: Uint8Array, plain: Uint8Array, out: Uint8Array) => {
        first ??= nonce;
        nodeAead(key).seal(first, plain, out);
      };
      return { ...nodeAead(key), seal };
    },
    'accepts any tag': (key) => ({
      ...nodeAead(key),
      open: (...args) => nodeAead(key).open(...args) ?? KEY,
    }),
  };
  for (const [fault, aes] of Object.entries(broken))
    it(`refuses a cipher that ${fault}`, () => assert.equal(agreesWithNode(aes), false));
});
