import assert from 'node:assert/strict';
import { mkdirSync, rmdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { MAX_REVOCATIONS, type Revocation } from '../../../../../lib/security/revocations.js';
import { RevocationStore } from '../../../../../shards/serving/security/revocation-store.js';
import { tempDir } from '../../../../support/temp-dir.js';

const quiet = { debug: () => {}, info: () => {}, warn: () => {}, error: () => {} };

describe('RevocationStore', () => {
  let dir: string;
  let file: string;
  let told: Revocation[];

  beforeEach(() => {
    dir = tempDir('revocations');
    file = join(dir, 'revocations.json');
    told = [];
  });

  async function open(): Promise<RevocationStore> {
    const store = new RevocationStore(dir, quiet, async (changes) => void told.push(...changes));
    await store.load();
    return store;
  }

  const onDisk = async (): Promise<string> => [...(await open()).table].join(' ');

  it('has the latest time of each name on the disk when it answers', async () => {
    const store = await open();
    const adding = [
      store.add([['a', 5]]),
      store.add([['b"', 1]]),
      store.add([['a', 3]]),
      store.add([['b"', 2]]),
    ];
    assert.deepEqual(await Promise.all(adding), [true, true, true, true]);
    assert.equal(await onDisk(), 'a,5 b",2');
    assert.equal(told.join(' '), 'a,5 b",1 b",2');
  });

  it('says that it stores nothing without a data directory', async () => {
    assert.equal(await new RevocationStore(undefined, quiet, async () => {}).add([['a', 5]]), false);
  });

  it('applies a revocation that it cannot write, and writes it at the next attempt', async () => {
    const store = await open();
    mkdirSync(`${file}.new`);
    await assert.rejects(store.add([['a', 5]]), { code: 'INTERNAL', message: /will forget it/ });
    assert.deepEqual(told, [['a', 5]]);
    rmdirSync(`${file}.new`);
    assert.equal(await store.add([['a', 5]]), true);
    assert.equal(await onDisk(), 'a,5');
  });

  it('refuses a new name when it is full, and still revokes a known one', async () => {
    const store = await open();
    await store.add(Array.from({ length: MAX_REVOCATIONS }, (_, i) => [`agent-${i}`, 1]));
    await assert.rejects(store.add([['more', 1]]), {
      code: 'CANNOT_REVOKE',
      message: /^more is not revoked/,
    });
    await store.add([['agent-7', 9]]);
    const { table } = await open();
    assert.deepEqual([table.size, table.before('agent-7')], [MAX_REVOCATIONS, 9]);
  });

  it('reads a file that was saved on Windows', async () => {
    writeFileSync(file, Buffer.from('\ufeff[\r\n["a", 5]\r\n]', 'utf16le'));
    assert.equal(await onDisk(), 'a,5');
  });

  it('does not start with a damaged file', async () => {
    for (const text of ['', '[["a",5]', '{"a":5}', '[["a.b",5]]', '[["a",1e20]]', '[["a","5"]]', '[null]']) {
      writeFileSync(file, text);
      await assert.rejects(
        open(),
        { code: 'BAD_CONFIG', message: /revocations\.json: it is not a list/ },
        text,
      );
    }
  });
});
