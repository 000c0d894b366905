/** Starts flowbus under the imitations of macOS and Windows. See support/other-system.cjs. */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { needsLinux } from '../support/linux.js';
import { tempDir } from '../support/temp-dir.js';
import { Command, endAll, type Ready, Run } from './cli/run.js';

const ROOT = fileURLToPath(new URL('../../../', import.meta.url));

describe('flowbus on an imitated system', () => {
  const runs: Run[] = [];
  let tmp: string;

  before(function () {
    needsLinux(this, 'the imitation');
  });
  beforeEach(() => {
    tmp = tempDir('like');
  });
  afterEach(() => endAll(runs.splice(0)));

  function like(system: 'darwin' | 'win32', ...preloads: string[]): NodeJS.ProcessEnv {
    const flags = [join(ROOT, 'test/support/other-system.cjs'), ...preloads].map(
      (file) => `--require ${JSON.stringify(file)}`,
    );
    return {
      LIKE: system,
      LIKE_TMP: tmp,
      TMPDIR: tmp,
      NODE_OPTIONS: [process.env.NODE_OPTIONS, ...flags].join(' '),
    };
  }

  function flowbus(line: string, env: NodeJS.ProcessEnv): Run {
    runs.push(new Run(line.split(' '), env, tmp));
    return runs.at(-1)!;
  }

  async function outputOf(run: Run | Command): Promise<string> {
    assert.equal(await run.exit(), 0, run.err);
    return run.out;
  }

  const evaluate = (code: string, env: NodeJS.ProcessEnv) =>
    outputOf(new Run(['--input-type=module', '--eval', code], env, ROOT, process.execPath));

  async function start(env: NodeJS.ProcessEnv, flags = '--shards 1'): Promise<Ready> {
    const run = flowbus(`start --port 0 --json --stop-delay 0 ${flags}`, env);
    await run.until('ready line', () => run.lines.length > 0);
    return JSON.parse(run.lines[0]);
  }

  it('keeps history and last values on macOS, in a file that has no name', async () => {
    // This history would not fit into the memory that macOS calls free.
    const { url } = await start(
      like('darwin'),
      '--in-checkout --shards 2 --min-shards 2 --history news.* --history-size 64MiB',
    );
    const ask = (line: string) => outputOf(new Command(line.split(' '), url));
    await ask('pub news.1 earlier');
    await ask('pub room.1 warm --retain');
    assert.match(await ask('sub news.* --replay 1 --count 1'), /earlier/);
    assert.match(await ask('sub room.* --count 1'), /warm/);
    assert.deepEqual(
      readdirSync(tmp).filter((name) => name.startsWith('flowbus')),
      [],
    );
  });

  it("refuses to start a broker without koffi's binary, before it writes a file, and still runs clients", async () => {
    const noBinary = join(tempDir('preload'), 'no-binary.cjs');
    writeFileSync(noBinary, "process.dlopen = () => { throw new Error('no binary'); };");
    const env = { NODE_OPTIONS: `--require ${JSON.stringify(noBinary)}` };
    const run = flowbus('start --port 0 --data-dir data', env);
    assert.equal(await run.exit(), 1);
    assert.match(run.err, /^flowbus: .*koffi's binary.*--omit=optional \(UNSUPPORTED_SYSTEM\).*\n$/);
    assert.deepEqual(readdirSync(tmp), []);
    await outputOf(flowbus('pub room.1 warm', { ...env, FLOWBUS_URL: (await start({})).url }));
  });

  it('sees on macOS that a process uses the processor', async function () {
    if (!existsSync('/bin/ps')) this.skip();
    // Linux's ps counts whole seconds.
    const code = `import { activityOf } from './dist/shards/primary/processes/procfs.js';
      while (process.cpuUsage().user + process.cpuUsage().system < 1_100_000);
      console.log(activityOf(process.pid).cpuTime >= 1000 ? 'seen' : 'unseen');`;
    assert.equal(await evaluate(code, like('darwin')), 'seen\n');
  });

  it('refuses to start a broker on Windows, before it writes a file', async () => {
    const run = flowbus('start --port 0 --data-dir data', like('win32'));
    assert.equal(await run.exit(), 1);
    assert.match(run.err, /^flowbus: .*\(UNSUPPORTED_SYSTEM\).*WSL 2 or Docker.*\n$/);
    assert.deepEqual(readdirSync(tmp), []);
  });

  it('refuses a test broker on Windows', async () => {
    const code = `import { startBroker } from 'flowbus/testing';
      await startBroker().catch((error) => console.log(error.code, error.message));`;
    assert.match(await evaluate(code, like('win32')), /^UNSUPPORTED_SYSTEM .*WSL 2 or Docker/);
  });

  it('runs the SDK and the commands of clients on Windows, and says what --exec lacks', async () => {
    const env = { ...like('win32'), FLOWBUS_URL: (await start({})).url };
    const code = `import { connect } from 'flowbus';
      const agent = await connect(process.env.FLOWBUS_URL);
      await agent.publish('system', process.platform, { retain: true });
      await agent.close();`;
    await evaluate(code, env);
    assert.match(await outputOf(flowbus('sub system --count 1', env)), /win32/);
    const withShell = flowbus('sub system --exec cat', env);
    assert.equal(await withShell.exit(), 2);
    assert.match(withShell.err, /\/bin\/sh.*BAD_OPTION.*WSL 2/);
  });
});
