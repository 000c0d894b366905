/** A broker under a service manager, on a terminal, in a container, and on a data directory that root has used. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, existsSync, mkdirSync, writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { join as joinPath } from 'node:path';
import { closeAgents, fetchPage, isAlive, join, metric } from '../integration/broker/node.js';
import { endAll, type Ready, Run, SCRIPT, TerminalRun } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const START = ['start', '--json', '--port', '0', '--shards', '1'];
const NOBODY = 65_534;

describe('a deployed broker', () => {
  const runs: Run[] = [];
  afterEach(async () => {
    await closeAgents();
    await endAll(runs.splice(0));
  });

  async function started(run: Run): Promise<Ready & { address: Ready }> {
    runs.push(run);
    await run.until('ready line', () => run.lines.some((line) => line.includes('"event":"ready"')));
    const ready = JSON.parse(run.lines.find((line) => line.includes('"event":"ready"'))!);
    return { ...ready, address: ready };
  }

  it('says 503 at /readyz after SIGTERM and goes on serving, until stopDelay is over', async () => {
    const run = new Run([...START, '--stop-delay', '3s']);
    const node = await started(run);
    // A proxy asks over a connection that it has used before.
    const proxy = connect(node.port, node.host).on('error', () => {});
    for (const path of ['/healthz', '/readyz']) {
      proxy.write(`GET ${path} HTTP/1.1\r\n\r\n`);
      assert.match(String(await once(proxy, 'data')), /^HTTP\/1.1 200/);
    }
    proxy.destroy();
    run.child.kill('SIGTERM');
    await until('503', async () => (await fetchPage(node, '/readyz')).status === 503);
    const agent = await join(node.url, { reconnect: false });
    const ended = new Promise((resolve) => agent.on('disconnect', ({ code }) => resolve(code)));
    assert.equal((await fetchPage(node, '/healthz')).status, 200);
    assert.equal(await ended, 'SHUTTING_DOWN');
    assert.equal(await run.exit(), 0);
  });

  it('drains at once at SIGTERM when nobody has asked for /readyz, and logs agents that share a name', async () => {
    const run = new Run([...START, '--stop-delay', '10min']);
    const node = await started(run);
    (await join(node.url, 'twin')).on('disconnect', () => {});
    (await join(node.url, 'twin')).on('disconnect', () => {});
    await run.until('warning', () => /"level":40.*two agents have the name twin/.test(run.err));
    assert.equal(await metric(node, 'flowbus_agents_replaced_total'), 1);
    run.child.kill('SIGTERM');
    assert.equal(await run.exit(), 0);
  });

  for (const format of ['json', 'pretty'])
    it(`drains when its terminal is closed, with a ${format} log`, async function () {
      if (!existsSync(SCRIPT)) this.skip();
      const run = new TerminalRun(`${START.join(' ')} --log-format ${format}`, '');
      const { url, pid } = await started(run);
      const agent = await join(url, { reconnect: false });
      const ended = new Promise((resolve) => agent.on('disconnect', ({ code }) => resolve(code)));
      run.child.kill('SIGKILL');
      assert.equal(await ended, 'SHUTTING_DOWN');
      await until('the end', () => !isAlive(pid));
    });

  it('starts in a container that is part of no cluster, and makes tokens there', async () => {
    const env = {
      FLOWBUS_MESH_HOST: '0.0.0.0',
      FLOWBUS_AUTH_SECRET: 'x'.repeat(32),
      FLOWBUS_LOG_LEVEL: 'WARN',
    };
    const run = new Run([...START, '--history', 'orders.>'], env);
    await started(run);
    await run.until('warning', () => run.err.includes("Write 'orders.**' instead"));
    assert.equal(await new Run(['token', 'ann', '--admin'], { ...env, FLOWBUS_MESH_PORT: '9081' }).exit(), 0);
    assert.equal(await new Run([...START, '--mesh-port', '0'], env).exit(), 2);
  });

  it('names the file that a start with sudo has left, and the command that cures it', function () {
    if (process.geteuid?.() !== 0) this.skip();
    const dataDir = tempDir('test', '/tmp');
    const journal = joinPath(dataDir, 'slot-0', '0000000002.journal');
    mkdirSync(joinPath(dataDir, 'slot-0'));
    for (const directory of [dataDir, joinPath(dataDir, 'slot-0')]) chmodSync(directory, 0o777);
    mkdirSync(joinPath(dataDir, 'lost+found'), 0o700);
    writeFileSync(joinPath(dataDir, 'node'), 'bus-1', { mode: 0o444 });
    writeFileSync(journal, '', { mode: 0o600 });
    // The module is loaded as root, because another user may not be able to read the checkout.
    const module = new URL('../../lib/config/data-dir.js', import.meta.url);
    const program = `const { prepareDataDir } = await import('${module}'); process.setuid(${NOBODY}); prepareDataDir(process.argv[1]);`;
    const { stderr } = spawnSync(process.execPath, ['--input-type=module', '-e', program, dataDir]);
    assert.match(
      String(stderr),
      /0000000002\.journal belongs to root; run: sudo chown -R 65534.*DATA_DIR_UNWRITABLE/s,
    );
  });
});
