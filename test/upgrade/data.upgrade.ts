/** How the last release and this one keep out of each other's data directories. test/data-dirs/ opens old ones. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { formatOf, TODAY } from '../integration/any-release.js';
import { endAll, Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { LAST_VERSION, lastRelease } from './last-release.js';

describe(`a data directory of ${LAST_VERSION}`, () => {
  const old = lastRelease();
  const runs: Run[] = [];
  let dataDir: string;

  beforeEach(() => {
    dataDir = tempDir('data');
  });
  afterEach(() => endAll(runs.splice(0)));

  function start({ program }: { program: string | undefined }): Run {
    const flags = ['--json', '--port=0', '--shards=1', `--data-dir=${dataDir}`];
    runs.push(new Run(['start', ...flags], {}, undefined, program));
    return runs.at(-1)!;
  }

  const untilReady = (run: Run): Promise<void> => run.until('ready line', () => run.lines.length > 0);

  async function assertRefused(run: Run, reason: RegExp): Promise<void> {
    assert.notEqual(await run.exit(), 0);
    assert.match(run.err, reason);
  }

  it('is never shared by the two releases', async () => {
    for (const [first, second] of [
      [old, TODAY],
      [TODAY, old],
    ]) {
      await untilReady(start(first));
      await assertRefused(start(second), /Another broker \(process \d+\) keeps its journals/);
      await endAll(runs);
    }
  });

  it('is refused by that release once it has a newer format', async () => {
    const formats: number[] = [];
    for (const release of [old, TODAY]) {
      await untilReady(start(release));
      await endAll(runs);
      formats.push(formatOf(dataDir));
    }
    // While both releases have the same format, this stands for the next one.
    if (formats[0] === formats[1]) writeFileSync(join(dataDir, 'format'), String(formats[0] + 1));
    await assertRefused(
      start(old),
      new RegExp(`has format ${formatOf(dataDir)}, and this release of flowbus`),
    );
  });
});
