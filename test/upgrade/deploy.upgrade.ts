/** `flowbus deploy apply` of this release, on a cluster that the last release has deployed. */
import assert from 'node:assert/strict';
import { readFileSync, rmSync } from 'node:fs';
import type { Run } from '../integration/cli/run.js';
import { envOfDesk, installPacked } from '../package/desk.js';
import { canMakeMachines, Machines } from '../package/machines.js';
import { Project, ROOT } from '../package/project.js';
import { until } from '../support/until.js';
import { LAST_VERSION, lastRelease } from './last-release.js';

const { version } = JSON.parse(readFileSync(`${ROOT}package.json`, 'utf8'));

describe('a cluster that the last release has deployed', function () {
  this.timeout(900_000);
  let machines: Machines;
  let old: Project;
  let current: Project;
  let env: NodeJS.ProcessEnv;

  const release = lastRelease();

  before(async function () {
    if (!canMakeMachines()) this.skip();
    [old, current, machines] = [new Project(), new Project(), new Machines()];
    installPacked(old, release.tree);
    installPacked(current, ROOT);
    env = envOfDesk(current, machines);
    await machines.start();
    for (const n of [1, 2, 3]) await machines.add(n);
  });

  after(async () => {
    if (machines === undefined) return;
    await machines.stop();
    rmSync(machines.dir, { recursive: true });
    await Promise.all([old.remove(), current.remove()]);
  });

  /** `flowbus` is the one that `project` has installed. */
  const start = (project: Project, line: string): Run =>
    machines.run('desk', `cd ${old.path}; PATH=${project.path}/node_modules/.bin:$PATH; ${line}`, env);

  async function desk(project: Project, line: string): Promise<string> {
    const run = start(project, line);
    assert.equal(await run.ended, 0, `${line}\n${run.out}${run.err}`);
    return run.out;
  }

  async function versions(): Promise<string[]> {
    const rows = await desk(current, '. flowbus-cluster/env; flowbus cluster --json');
    return rows
      .trim()
      .split('\n')
      .map((row) => JSON.parse(row).version);
  }

  it('is upgraded under load once a rights file covers its agents, which keep their SDK and their tokens', async () => {
    await desk(old, 'flowbus deploy init bus-1 bus-2 bus-3');
    await desk(
      old,
      "echo '  shards: 1' >> flowbus-cluster/cluster.yaml; flowbus deploy apply --timeout 5min",
    );
    for (const name of ['worker', 'asker', 'nightly'])
      await desk(old, `. flowbus-cluster/env; flowbus token ${name} --expires 90d > ${name}.token`);
    await desk(
      old,
      '. flowbus-cluster/agents.env; FLOWBUS_TOKEN_FILE=nightly.token flowbus schedule set report mail x --every 1d --wait-for-worker',
    );
    assert.deepEqual(await versions(), Array(3).fill(LAST_VERSION));
    const program = `${ROOT}dist/test/package/deploy-load.js ${release.sdk} worker.token asker.token`;
    const load = start(old, `. flowbus-cluster/agents.env; exec node ${program}`);
    const moreTasks = (): Promise<unknown> => {
      const { length } = load.lines;
      return until(
        () => `more tasks: ${load.err}`,
        () => load.lines.length > length + 20,
        { limit: 120_000 },
      );
    };
    await moreTasks();

    const refused = start(current, 'flowbus deploy apply');
    assert.equal(await refused.ended, 1);
    assert.match(refused.err, /would lock out asker, worker.*rights file/s);
    const rights = 'agents: { worker: { capabilities: ["*"] }, asker: { send: { capabilities: ["*"] } } }';
    await desk(
      current,
      `cd flowbus-cluster; echo '${rights}' > rights.yaml; echo '  rightsFile: rights.yaml' >> cluster.yaml`,
    );
    const unchecked = start(current, 'flowbus deploy apply');
    assert.equal(await unchecked.ended, 1);
    assert.match(unchecked.err, /offline owners: nightly.*--yes/s);
    assert.match(await desk(current, 'flowbus deploy apply --dry-run --yes'), /^warning: .* subject/m);
    await desk(
      current,
      `echo 'subjects: { nightly: { send: { capabilities: [mail] } } }' >> flowbus-cluster/rights.yaml`,
    );
    await desk(current, 'flowbus deploy apply --timeout 5min');
    await desk(current, '. flowbus-cluster/env; flowbus schedule run report');

    assert.deepEqual(await versions(), Array(3).fill(version));
    await moreTasks();
    load.child.stdin!.end();
    // The load ends only when each task that it has submitted has its result.
    assert.equal(await load.ended, 0, load.err);
    assert.deepEqual(
      load.lines.filter((line) => line !== 'done'),
      [],
    );
  });
});
