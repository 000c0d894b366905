import assert from 'node:assert/strict';
import type { Ready } from '../integration/cli/run.js';
import { read, UserProject } from '../manual/project.js';
import { until } from '../support/until.js';

describe('the local cluster of docs/guides/cluster.md', function () {
  this.timeout(60_000);
  let project: UserProject;
  before(() => {
    project = new UserProject();
  });
  after(() => project.remove());

  /** Starts a node with the page's command, on free ports. */
  async function start(command: string): Promise<Ready & { mesh: string[] }> {
    const node = project.type(`${command} --port 0 --mesh-port 0 --shards 1 --json`);
    await node.until('address', () => node.lines.length > 0);
    return JSON.parse(node.lines[0]);
  }

  it('has two nodes, and runs a task across them', async () => {
    const [first, second, list] = /## Joining.*?```sh\n(.*?)\n```/s
      .exec(read('docs/guides/cluster.md'))![1]
      .split('\n');
    const { url, mesh } = await start(first);
    const other = await start(second.replace('127.0.0.1:9081', mesh[0]));
    project.url = url;
    await until('both nodes in the list', async () => {
      const run = project.type(list);
      assert.equal(await run.exit(), 0, run.err);
      return /^a\b.*\balive\b/m.test(run.out) && /^b\b.*\balive\b/m.test(run.out);
    });
    const worker = project.type(`flowbus work upper --exec 'tr a-z A-Z' --url ${other.url}`);
    await worker.until('its start', () => worker.err.includes('working on'));
    const task = project.type('flowbus task run upper hello');
    assert.equal(await task.exit(), 0, task.err);
    assert.match(task.out, /HELLO/);
  });
});
