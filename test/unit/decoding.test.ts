import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

const ROOT = fileURLToPath(new URL('../../../', import.meta.url));
const FOLDERS = ['lib', 'shards', 'discovery', 'ops'];

function sourcesWith(pattern: RegExp): string[] {
  return FOLDERS.flatMap((folder) =>
    readdirSync(join(ROOT, folder), { recursive: true, encoding: 'utf8' }).map((file) => join(folder, file)),
  )
    .filter((file) => /(?<!\.d)\.tsx?$|^lib\/python\/flowbus\/.*\.py$/.test(file))
    .filter((file) => pattern.test(readFileSync(join(ROOT, file), 'utf8')))
    .sort();
}

describe("the decoding of users' files", () => {
  it('is one call of a library', () => {
    assert.deepEqual(sourcesWith(/legacyHookDecode|@exodus\/bytes/), [
      'lib/wire/text.ts',
      'ops/build/embedded.ts',
    ]);
  });

  it('has no detection of our own', () => {
    const mark = /(?<!U\+)feff|fffe|xef\W+0?xbb|=== 0xfe\b|=== 0xef\b|utf-?16-?[lb]e|swap16/i;
    // Two files refuse U+FEFF among other invisible characters. The third prints a command that removes a mark.
    assert.deepEqual(sourcesWith(mark), [
      'lib/config/yaml-file.ts',
      'lib/topics/topic.ts',
      'ops/cli/command-check.ts',
    ]);
  });
});
