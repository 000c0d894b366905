import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { probeDoorbell, Ringer } from '../../../../../shards/base/links/doorbell.js';
import { tempDir } from '../../../../support/temp-dir.js';

describe('the probe of a doorbell', () => {
  afterEach(() => mock.restoreAll());

  it('is true where a FIFO wakes its reader', async () => {
    assert.equal(await probeDoorbell(tempDir('bell')), true);
  });

  it('is false if only the first ring arrives', async () => {
    mock.method(Ringer.prototype, 'ring').mock.mockImplementationOnce(() => {}, 1);
    assert.equal(await probeDoorbell(tempDir('bell'), 50), false);
  });
});
