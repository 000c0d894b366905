/** Types the commands that README.md and docs/guides/getting-started.md give a new user, against one broker. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { read, UserProject } from './project.js';

const TOUR = read('docs/guides/getting-started.md');

/** Returns the shell commands under a heading of the tour, without their comments. */
function commandsOf(heading: string): string[] {
  const section = TOUR.split(/^#+ /m).find((text) => text.startsWith(`${heading}\n`));
  assert.ok(section !== undefined, `the tour has no section "${heading}"`);
  return [...section.matchAll(/^```sh\n([\s\S]*?)\n```$/gm)]
    .flatMap(([, block]) => block.split('\n'))
    .map((line) => line.replace(/ +#.*$/, ''));
}

describe('the first steps of a new user', function () {
  this.timeout(60_000);
  let project: UserProject;

  before(async () => {
    project = new UserProject();
    // The first mailbox wakes the second shard. As on a slow machine, each process takes 1.5 s to start.
    const slow = join(project.dir, 'slow.cjs');
    writeFileSync(slow, 'Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1500);');
    await project.startBroker('--shards 2 --in-checkout', {
      NODE_OPTIONS: `--require ${slow}`,
    });
  });

  after(() => project.remove());

  /** Runs the commands one after the other. Each must succeed, and its output must match its pattern. */
  async function walk(commands: string[], outputs: RegExp[]): Promise<void> {
    assert.equal(commands.length, outputs.length);
    for (const [index, command] of commands.entries()) {
      const run = project.type(command);
      assert.equal(await run.exit(), 0, `${command}: ${run.err}`);
      assert.match(run.out, outputs[index]);
    }
  }

  it('the tour submits a task to a shell worker, and shows its record', async () => {
    const [start, work, ...others] = commandsOf('Submit a task');
    assert.equal(start, 'npm ci && npm start');
    assert.equal(/^## (.*)/m.exec(TOUR)?.[1], 'Submit a task');
    const worker = project.type(work);
    await worker.until('readiness', () => worker.err.includes('working on upper'));
    await walk(others, [/^HELLO\n$/, /^first +done +capability:upper /m, /^result\n +HELLO$/m]);
  });

  it('the tour publishes and subscribes', async () => {
    const [sub, pub] = commandsOf('Publish and subscribe');
    const subscriber = project.type(sub);
    await subscriber.until('subscription', () => subscriber.err.includes('subscribed'));
    await walk([pub], [/^$/]);
    await subscriber.until('the message', () => /^demo\.hello .*\{"hi":1\}$/m.test(subscriber.out));
  });

  it('the tour sends a request to an agent, and finds it in the directory', async () => {
    const [reply, ...others] = commandsOf('Send a request');
    const echo = project.type(reply);
    await echo.until('readiness', () => echo.err.includes('echo'));
    await walk(others, [/\bpong$/m, /^echo\b/m]);
    await echo.until('the request', () => echo.out.includes('ping'));
  });

  it('the tour stores a job, and recovers a failed one from the dead letters', async () => {
    const stored = [/^$/, /^$/, /^group:ocr:page\.\* +\S+ +\d+ +1 /m, /^page\.new .*\{"page":4\}$/m];
    await walk(commandsOf('Hand out work that must not get lost'), stored);
    const recovered = [/^$/, /^$/, /poison-message .*exit code 65/, /^1 .*replayed/, /TORN PAGE/, /removed/];
    await walk(commandsOf('Recover a job that failed'), recovered);
  });

  it("the README's first task needs only the command line", async () => {
    const [intro] = read('README.md').split('\n## ');
    const [work, run] = [...intro.matchAll(/^npx flowbus .*?(?= +#|$)/gm)].map(([line]) => line);
    const worker = project.type(work);
    await worker.until('readiness', () => worker.err.includes('working on upper'));
    await walk([run], [/^HELLO\n$/]);
  });

  function saveExample(heading: string): void {
    const [, section] = read('README.md').split(`\n## ${heading}\n`);
    const [, code] = /^```js\n([\s\S]*?)^```$/m.exec(section) ?? assert.fail('no example');
    writeFileSync(join(project.dir, 'app.mjs'), code);
  }

  it("the README's message arrives in a project that has installed flowbus", async () => {
    saveExample('A message');
    const run = project.type('node app.mjs');
    await run.until('the message', () => run.lines.length > 0);
    run.child.kill('SIGINT');
    await run.ended;
    assert.equal(run.out, 'sensor.kitchen { celsius: 21 }\n');
  });

  it("the README's durable task runs there too, and only once", async () => {
    saveExample('A durable task');
    const published = /^Published: A short post on otters\.\n$/;
    await walk(
      ['node app.mjs', 'node app.mjs', 'npx flowbus task ls --capability publish --json | wc -l'],
      [published, published, /^\s*1\n$/],
    );
  });

  it('the same import gives browsers their own entry point', () => {
    const resolved = (...conditions: string[]) =>
      execFileSync(
        process.execPath,
        [...conditions, '--input-type=module', '-e', "console.log(import.meta.resolve('flowbus'))"],
        { cwd: project.dir, encoding: 'utf8' },
      ).trim();
    assert.match(resolved(), /\/dist\/sdk\/index\.js$/);
    assert.match(resolved('--conditions=browser'), /\/dist\/sdk\/browser\.js$/);
  });
});

describe('the first example of the security page', function () {
  this.timeout(60_000);
  let project: UserProject;

  before(() => {
    project = new UserProject();
  });
  after(() => project.remove());

  it('gives a worker and an asker the tokens for a task', async () => {
    const [, block] =
      /^```sh\n([\s\S]*?)\n```$/m.exec(read('docs/guides/security.md')) ?? assert.fail('no example');
    const [secret, start, ...tokens] = block.split('\n');
    assert.equal(await project.type(`sh -c '${secret}'`).exit(), 0);
    await project.startBroker(`--shards 1 ${start.replace('flowbus start ', '')}`);
    const [ofWorker, ofAsker] = tokens.map((line) => project.type(line));
    for (const made of [ofWorker, ofAsker]) assert.equal(await made.exit(), 0, made.err);
    project.type('flowbus work refund --exec cat', { FLOWBUS_TOKEN: ofWorker.out.trim() });
    const asker = project.type('flowbus task run refund paid --wait-for-worker', {
      FLOWBUS_TOKEN: ofAsker.out.trim(),
    });
    assert.equal(await asker.exit(), 0, asker.err);
    assert.equal(asker.out.trim(), 'paid');
  });
});
