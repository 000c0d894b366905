import { copyFileSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { endAll, MAIN, Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('a node whose Node.js an update has removed', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  afterEach(() => endAll(runs));

  it('still replaces a worker', async function () {
    if (process.platform !== 'linux') this.skip();
    const dir = tempDir('update');
    const program = join(dir, 'node');
    copyFileSync(process.execPath, program);
    const node = new Run(
      [MAIN, 'start', '--port=0', '--shards=1', '--stop-delay=0ms', '--json'],
      {},
      dir,
      program,
    );
    runs.push(node);
    await node.until('its start', () => node.lines.length > 0);
    rmSync(program);
    const { pid } = node.child;
    const workers = (): string[] =>
      readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').match(/\d+/g) ?? [];
    const killed = workers();
    for (const worker of killed) process.kill(Number(worker), 'SIGKILL');
    const url = `${JSON.parse(node.lines[0]).url.replace('ws', 'http')}/v1/agents`;
    await until(
      'a new worker answers',
      async () => {
        if (workers().some((worker) => killed.includes(worker))) return false;
        return (await fetch(url, { signal: AbortSignal.timeout(2000) }).catch(() => null))?.ok === true;
      },
      { limit: 60_000 },
    );
  });
});
