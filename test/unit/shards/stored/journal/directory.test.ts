import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { diskOf } from '../../../../../shards/stored/journal/directory.js';
import { tempDir } from '../../../../support/temp-dir.js';

describe('the data directory', () => {
  const dirs = ['one', 'two', 'full'].map((name) => tempDir(`${name}`));

  it('has a unique id that stays the same at each start', () => {
    const [one, two] = dirs.slice(0, 2).map(diskOf);
    assert.notEqual(one, two);
    assert.deepEqual(dirs.slice(0, 2).map(diskOf), [one, two]);
  });

  it('gets an id later if a full disk left the file empty', () => {
    writeFileSync(join(dirs[2], 'disk'), '');
    const id = diskOf(dirs[2]);
    assert.notEqual(id, '');
    assert.equal(diskOf(dirs[2]), id);
  });

  it('gets a new id at each start while it cannot be written', () => {
    const nowhere = join(dirs[0], 'nowhere');
    assert.notEqual(diskOf(nowhere), diskOf(nowhere));
  });
});
