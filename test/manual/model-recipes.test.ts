/** Runs the files of docs/examples/models/ with the vendors' real packages and a mock model, through a deploy. */
import assert from 'node:assert/strict';
import { readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Agent, connect } from '../../lib/client/index.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { Reader } from '../integration/tasks/readers.js';
import { type Account, ModelServer } from '../support/model-server.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { CLIENT_VARIABLES } from '../support/vendor-hosts.js';
import { ROOT, read, UserProject } from './project.js';

const FOLDER = 'docs/examples/models';

/** Makes a person approve the last tool call, as the guide shows. */
const WITH_APPROVAL = `(task) => {
  const tool = task.tool.bind(task);
  task.tool = async (name, input, ...rest) => {
    if (input.query === 'c') await task.ask(\`Search for \${input.query}?\`);
    return tool(name, input, ...rest);
  };
  return research(task);
}, { suspendAfter: 0,`;

/** The program has no place in the checkout, so it names the places of its packages. */
function programOf(recipe: string, model: Account): string {
  return `import { fetchFrom } from '../support/vendor-hosts.js';
globalThis.fetch = fetchFrom('${model.url}');
${recipe.replace('research, {', WITH_APPROVAL)}`.replace(/(?<= from ')[^']+/g, (name) =>
    import.meta.resolve(name),
  );
}

describe('the recipes for model calls', function () {
  this.timeout(90_000);
  const workers: Run[] = [];
  let project: UserProject;
  let server: ModelServer;
  let asker: Agent;

  before(async () => {
    project = new UserProject();
    server = await ModelServer.start();
    await project.startBroker('--shards 1 --data-dir data --resume-window 500ms');
    asker = await connect(project.url!);
  });
  afterEach(async () => {
    await endAll(workers.splice(0));
    // Until the broker has noticed, the next task could begin at a dead worker, and so need one more attempt.
    await until(
      'no worker',
      async () => (await asker.agents({ capability: 'research', online: true })).length === 0,
    );
  });
  after(async () => {
    server.close();
    await asker?.close();
    await project.remove();
  });

  for (const file of readdirSync(join(ROOT, FOLDER)).filter((name) => name.endsWith('.js')))
    it(`${file} repeats no tool and no call, although its prompt is edited while it waits`, async () => {
      const source = read(`${FOLDER}/${file}`);
      assert.ok(source.trimEnd().split('\n').length < 45);
      const model = server.account();
      const task = await asker.task({ capability: 'research' }, 'Why?', { waitForWorker: true });
      const reader = new Reader(task);
      const deploy = (edited: string): void => {
        const path = join(tempDir('recipe'), `${file}.mjs`);
        writeFileSync(path, programOf(edited, model));
        workers.push(project.type(`node "${path}"`, CLIENT_VARIABLES));
      };
      deploy(source);
      await until(
        () => `the approval ${workers[0].err}`,
        async () => Boolean((await task.refresh()).question && task.suspended),
      );
      await endAll(workers);
      deploy(source.replace('careful', 'diligent'));
      await task.answer('yes');

      const result = (await task.result()).text();
      assert.match(result, /^final answer \w+$/);
      assert.equal(await reader.end, source.includes('task.write') ? result : '');
      assert.deepEqual([model.paid, task.attempts, task.usage?.calls, task.usage?.tokens], [3, 1, 3, 360]);
      await endAll(workers);
      assert.deepEqual(
        workers.flatMap(({ lines }) => lines).sort(),
        ['a', 'b', 'c'].map((query) => `searching for ${query}`),
      );
      assert.doesNotMatch(workers[1].err, /flowbus:/);
    });
});
