/** Runs the script of `npm start` through npm, in a checkout whose build is done. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, readdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Command, endAll, type Ready, Run } from '../integration/cli/run.js';
import { freePort } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { ROOT, read } from './project.js';

interface Broker extends Ready {
  stop(): Promise<void>;
}

describe('the data of npm start', function () {
  this.timeout(60_000);
  let checkout: string;
  const runs: Run[] = [];
  const running = new Set<Broker>();

  beforeEach(() => {
    checkout = tempDir('checkout');
    const scripts = { start: JSON.parse(read('package.json')).scripts.start, build: 'exit 0' };
    writeFileSync(join(checkout, 'package.json'), JSON.stringify({ scripts }));
    writeFileSync(join(checkout, '.gitignore'), read('.gitignore'));
    mkdirSync(join(checkout, 'dist'));
    symlinkSync(join(ROOT, 'dist/ops'), join(checkout, 'dist/ops'));
  });
  afterEach(async () => {
    await Promise.all([...running].map((broker) => broker.stop()));
    await endAll(runs.splice(0));
  });

  const QUICK = ['--json', '--shards', '1', '--stop-delay', '0', '--log-level', 'warn'];

  function npmStart(flags: string[], env: NodeJS.ProcessEnv = {}): Run {
    const run = new Run(['start', '--silent', '--', ...QUICK, ...flags], env, checkout, 'npm');
    runs.push(run);
    return run;
  }

  async function started(run: Run): Promise<Broker> {
    await run.until('ready line', () => run.lines.length > 0);
    const broker: Broker = {
      ...(JSON.parse(run.lines[0]) as Ready),
      async stop() {
        running.delete(broker);
        // The shell between npm and the broker passes no signal on.
        process.kill(broker.pid, 'SIGTERM');
        assert.equal(await run.exit(), 0, run.err);
      },
    };
    running.add(broker);
    return broker;
  }

  async function flowbus({ url }: Ready, line: string): Promise<string> {
    const command = new Command(line.split(' '), url);
    assert.equal(await command.exit(), 0, command.err);
    return command.out;
  }

  async function storeJob(broker: Ready): Promise<void> {
    await flowbus(broker, 'sub jobs.* --group crew --timeout 1ms');
    await flowbus(broker, 'pub jobs.build kept --assured');
  }

  const folders = (): string[] => readdirSync(join(checkout, '.flowbus')).sort();

  it('stays in an ignored folder for the port, whether a flag, a variable or a file names the port', async () => {
    const port = String(await freePort());
    const first = await started(npmStart(['--port', port]));
    await storeJob(first);
    const rival = npmStart(['--port', port]);
    assert.equal(await rival.exit(), 1);
    assert.match(rival.err, /PORT_IN_USE/);
    const otherPort = String(await freePort());
    const other = await started(npmStart([], { FLOWBUS_PORT: otherPort }));
    assert.equal(await flowbus(other, 'mailbox ls --json'), '');
    await first.stop();

    writeFileSync(join(checkout, 'flowbus.yaml'), `port: ${port}`);
    const again = await started(npmStart(['--config', 'flowbus.yaml']));
    assert.match(await flowbus(again, 'sub jobs.* --group crew --count 1'), /kept/);
    assert.deepEqual(folders(), [`port-${port}`, `port-${otherPort}`].sort());
    const git = (...args: string[]) => execFileSync('git', args, { cwd: checkout, encoding: 'utf8' });
    git('init', '--quiet');
    assert.doesNotMatch(git('status', '--porcelain'), /\.flowbus/);
  });

  it('goes to the directory that a flag, a variable or a file names', async () => {
    writeFileSync(join(checkout, 'flowbus.yaml'), 'dataDir: by-file');
    for (const [name, flags, env] of [
      ['by-flag', ['--data-dir', 'by-flag'], {}],
      ['by-variable', [], { FLOWBUS_DATA_DIR: 'by-variable' }],
      ['by-file', ['--config', 'flowbus.yaml'], {}],
    ] as const) {
      await (await started(npmStart(['--port', '0', ...flags], env))).stop();
      assert.ok(existsSync(join(checkout, name, 'format')), name);
    }
    assert.ok(!existsSync(join(checkout, '.flowbus')));
  });

  it('lasts as long as its broker with port 0, and is not shared with another', async () => {
    const first = await started(npmStart(['--port', '0']));
    await storeJob(first);
    const second = await started(npmStart(['--port', '0']));
    assert.equal(folders().length, 2);
    await Promise.all([first.stop(), second.stop()]);
    assert.deepEqual(folders(), []);
  });

  it('is enough for replicas', async () => {
    await started(npmStart(['--port', '0', '--mesh-port', '0', '--replicas', '2']));
  });

  it('is not kept by flowbus start, which names the flag when it refuses a job', async () => {
    const run = new Run(['start', '--port', '0', ...QUICK], {}, checkout);
    runs.push(run);
    const pub = new Command(['pub', 'jobs.build', 'lost', '--assured'], (await started(run)).url);
    assert.equal(await pub.exit(), 1);
    assert.match(pub.err, /NO_JOURNAL.*--data-dir/);
    assert.ok(!existsSync(join(checkout, '.flowbus')));
  });
});
