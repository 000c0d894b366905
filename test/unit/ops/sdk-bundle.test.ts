/** The bundle in dist/sdk/, which the name `flowbus` stands for in a checkout too. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { assertLoadsLittle, loadedBy } from '../../support/loading.js';

const ROOT = fileURLToPath(new URL('../../../../', import.meta.url));

describe('the bundle of the SDK', function () {
  this.timeout(30_000);

  it('takes the same few files for `import` and `require`', () => assertLoadsLittle(ROOT, 'flowbus'));

  it('gives a process each module once, whichever entry points it loads', () => {
    const entries = "['flowbus', 'flowbus/browser', 'flowbus/testing']";
    const { files } = loadedBy(ROOT, `for (const entry of ${entries}) require(entry), await import(entry)`);
    assert.deepEqual(
      files.filter((url) => !/\/(dist\/sdk|node_modules)\//.test(url)),
      [],
    );
    const folder = join(ROOT, 'dist/sdk');
    const sources = readdirSync(folder)
      .filter((file) => file.endsWith('.map'))
      .flatMap((file): string[] => JSON.parse(readFileSync(join(folder, file), 'utf8')).sources);
    assert.equal(new Set(sources).size, sources.length);
  });
});

describe('the bundle of the command line', () => {
  it('has no chunk that fails to load, although few commands need it', function () {
    this.timeout(30_000);
    const folder = join(ROOT, 'dist/programs/cli');
    const chunks = readdirSync(folder).filter((file) => /^chunk-.*\.js$/.test(file));
    assert.ok(chunks.length > 10);
    loadedBy(
      ROOT,
      `for (const chunk of ${JSON.stringify(chunks)}) await import(${JSON.stringify(`${folder}/`)} + chunk)`,
    );
  });
});
