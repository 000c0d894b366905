import assert from 'node:assert/strict';
import { mkdirSync, symlinkSync } from 'node:fs';
import { requestErasure } from '../../../../../shards/stored/archive/erasure-requests.js';
import { archiveDir } from '../../../../../shards/stored/archive/files.js';
import { journalDir, segmentPath } from '../../../../../shards/stored/journal/directory.js';
import { Erasure } from '../../../../../shards/stored/journal/erasure.js';
import { tempDir } from '../../../../support/temp-dir.js';

describe('A request for an erasure', () => {
  it('reaches a journal whose compaction has just removed a file', () => {
    const dataDir = tempDir('erasure');
    const journal = journalDir(dataDir, 0);
    for (const dir of [journal, archiveDir(dataDir)]) mkdirSync(dir);
    // The folder lists this file, and it cannot be found.
    symlinkSync('gone', segmentPath(journal, 1));
    requestErasure(dataDir, true);
    assert.ok(new Erasure(journal).isOpen);
  });
});
