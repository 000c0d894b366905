/** The examples and the tutorial of the last release run on today's broker, after the changelog's steps. */
import assert from 'node:assert/strict';
import { cpSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { extname, join } from 'node:path';
import { CONFIG_KEYS } from '../../lib/config/index.js';
import type { Ready, Run } from '../integration/cli/run.js';
import { assertOutput, ROOT, read, UserProject } from '../manual/project.js';
import { freePort } from '../support/ports.js';
import { until } from '../support/until.js';
import { LAST_VERSION, lastRelease } from './last-release.js';

const [, ENTRY] = read('CHANGELOG.md').split('\n## ');
const INTERPRETERS: Record<string, string> = { '.js': 'node', '.sh': 'sh -e', '.py': 'python3' };
/** One waits for a person, and the other never ends. */
const ENDLESS = ['approval.js', 'webhook.js'];

describe(`the changelog's steps from ${LAST_VERSION}`, function () {
  this.timeout(300_000);
  const last = lastRelease();
  let project: UserProject;

  function openProject(): void {
    project = new UserProject(last.tree);
    cpSync(join(last.tree, 'docs/examples'), project.dir, { recursive: true });
    writeFileSync(join(project.dir, 'package.json'), '{"type":"module"}');
    for (const name of ['openai', 'ws'])
      symlinkSync(join(last.tree, 'node_modules', name), join(project.dir, 'node_modules', name));
  }

  async function output(line: string, variables: NodeJS.ProcessEnv = {}): Promise<string> {
    const run = project.type(line, variables);
    assert.equal(await run.exit(), 0, `${line}\n${run.out}${run.err}`);
    return run.out;
  }

  it('name each setting that is gone, or whose default has changed', async () => {
    const old: typeof CONFIG_KEYS = (await import(join(last.tree, 'dist/lib/config/index.js'))).CONFIG_KEYS;
    const changed = old.filter(
      ({ name, fallbackText }) => CONFIG_KEYS.find((key) => key.name === name)?.fallbackText !== fallbackText,
    );
    assert.deepEqual(
      changed.map(({ name }) => name).filter((name) => !ENTRY.includes(`\`${name}\``)),
      [],
    );
  });

  for (const sdk of [LAST_VERSION, 'today']) {
    it(`leave its examples working on today's broker, with the SDK of ${sdk}`, async () => {
      openProject();
      try {
        project.install(ROOT);
        await project.startBroker(
          "--shards 4 --min-shards 4 --data-dir data --history 'orders.**' --resume-window 500ms",
        );
        if (sdk === LAST_VERSION) project.install(last.tree);
        const examples = readdirSync(project.dir).filter((file) => extname(file) in INTERPRETERS);
        assert.ok(examples.includes('pipeline.js'));
        for (const file of examples.filter((name) => !ENDLESS.includes(name))) {
          const printed = await output(`${INTERPRETERS[extname(file)]} ${file}`);
          assertOutput(`docs/examples/${file}`, printed, last.tree);
        }
      } finally {
        await project.remove();
      }
    });
  }

  describe('for its tutorial, on a broker with tokens', () => {
    before(openProject);
    after(() => project.remove());

    /** Resolves once the program has printed its first line. */
    async function start(line: string, variables: NodeJS.ProcessEnv = {}): Promise<Run> {
      const run = project.type(line, variables);
      await run.until('first line', () => run.lines.length > 0);
      return run;
    }

    async function stop(run: Run): Promise<void> {
      run.child.kill('SIGTERM');
      await run.exit();
    }

    const token = async (name: string): Promise<string> =>
      (await output(`flowbus token ${name} --auth-secret-file secret`)).trim();

    it('keep its open tasks, and pay for no LLM call again', async () => {
      const START = 'flowbus start --config flowbus.yaml --json --log-level warn';
      const settings = ['shards: 1', 'dataDir: data', 'authSecretFile: secret'];
      writeFileSync(join(project.dir, 'flowbus.yaml'), [`port: ${await freePort()}`, ...settings].join('\n'));
      writeFileSync(join(project.dir, 'secret'), 'a secret that is long enough to sign tokens');
      const oldBroker = await start(START);
      project.url = (JSON.parse(oldBroker.out) as Ready).url;
      const [workerToken, asker] = await Promise.all(['worker', 'asker'].map(token));
      const model = await start('node tutorial/model.js', { MODEL_PORT: '0', MODEL_DELAY: '0' });
      const calls = (): number => model.lines.length - 1;
      // The tutorial itself needs no token.
      const file = join(project.dir, 'tutorial/worker.ts');
      const withToken = '$&, { token: process.env.FLOWBUS_TOKEN }';
      writeFileSync(file, readFileSync(file, 'utf8').replace('connect(FLOWBUS_URL', withToken));
      const startWorker = () =>
        start(`node ${file}`, { FLOWBUS_TOKEN: workerToken, MODEL_URL: /http\S+/.exec(model.out)![0] });
      const task = (line: string) => output(`flowbus task ${line}`, { FLOWBUS_TOKEN: asker });

      /** Only a suspended task is replayed after its answer. */
      async function submit(...ids: string[]): Promise<void> {
        for (const id of ids) await task(`run briefing ${id} --id ${id} --detach`);
        const isSuspended = async (id: string): Promise<boolean> => {
          const response = await fetch(`${project.url!.replace('ws', 'http')}/v1/tasks/${id}`, {
            headers: { authorization: `Bearer ${asker}` },
          });
          const { state, suspended } = (await response.json()).task;
          return state === 'asking' && Boolean(suspended);
        };
        for (const id of ids)
          await until(`the suspension of ${id}`, () => isSuspended(id), { limit: 60_000 });
      }

      async function approve(id: string): Promise<void> {
        const paid = calls();
        await task(`answer ${id} yes`);
        assert.match(await task(`follow ${id}`), /wrote briefing\.md/);
        assert.match(readFileSync(join(project.dir, 'briefing.md'), 'utf8'), new RegExp(`^# ${id}\n`));
        assert.equal(calls(), paid, model.out);
      }

      const worker = await startWorker();
      await submit('tides', 'wind');
      await stop(oldBroker);
      project.install(ROOT);
      // The changelog's step for tokens without rights.
      const agents = {
        worker: { capabilities: ['briefing', 'section'], send: { capabilities: ['section'] } },
        asker: { send: { capabilities: ['briefing'] } },
      };
      writeFileSync(join(project.dir, 'rights.yaml'), JSON.stringify({ agents }));
      await start(`${START} --rights-file rights.yaml`);
      // The running worker still has the old SDK.
      await approve('tides');

      await stop(worker);
      await startWorker();
      await approve('wind');
    });
  });
});
