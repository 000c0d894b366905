import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { startSecured, tokenFor } from '../security/secured.js';
import { Command } from './run.js';

describe('a token that was copied from an HTTP header', () => {
  let node: RunningNode;

  before(async () => {
    node = await startSecured({ shards: 1 });
  });
  after(() => node.stop());

  it('is taken from a file and from a flag', async () => {
    const token = await tokenFor('ann');
    const file = join(tempDir('token'), 'token');
    writeFileSync(file, `\uFEFFBearer ${token}\r\n`, 'utf16le');
    for (const args of [
      ['pub', 'a', 'x', '--token-file', file],
      ['agents', '--token', `Authorization: bearer ${token}`],
      ['token', 'explain', file],
    ]) {
      const command = new Command(args, node.url);
      assert.equal(await command.exit(), 0, command.out + command.err);
    }
  });
});
