/** The tutorial in TypeScript. test/package/ runs it from the archive, and lib/python/tests/ in Python. */
import assert from 'node:assert/strict';
import { symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ROOT, UserProject } from './project.js';
import { command, Reader } from './tutorial.js';

const TSC_FLAGS = '--noEmit --strict --skipLibCheck --module nodenext --types node';

describe('the tutorial', function () {
  this.timeout(120_000);
  let project: UserProject;
  let reader: Reader;

  before(async () => {
    project = new UserProject();
    reader = new Reader(project.dir);
    for (const path of ['openai', '@types', '.bin/tsc']) {
      symlinkSync(join(ROOT, 'node_modules', path), join(project.dir, 'node_modules', path));
    }
    writeFileSync(join(project.dir, 'package.json'), '{"type":"module"}');
    assert.equal(await project.type(command('cp ')).exit(), 0);
  });

  after(async () => {
    await reader.leave();
    await project.remove();
  });

  it('has a worker that passes a strict type check', async () => {
    const tsc = project.type(`tsc ${TSC_FLAGS} worker.ts`);
    assert.equal(await tsc.exit(), 0, tsc.out + tsc.err);
  });

  it('writes the briefing through a kill and a restart, and repeats no finished model call', () =>
    reader.followTutorial());
});
