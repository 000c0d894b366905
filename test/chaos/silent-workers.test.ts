/** Workers that fall silent while they hold a job. Skipped without root and iproute2. */
import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { fileURLToPath } from 'node:url';
import { MAIN, Run } from '../integration/cli/run.js';
import { Authority } from '../support/certificates.js';
import { tempDir } from '../support/temp-dir.js';
import { Network } from './network.js';

const WORKER = fileURLToPath(new URL('./worker-program.js', import.meta.url));
const PORT = 8081;
/** Milliseconds. An agent is declared dead after three silent intervals. */
const HEARTBEAT = 300;

describe('workers that fall silent with a job (alone)', () => suite('ws'));
describe('workers that fall silent with a job, behind a relay of TLS (alone)', () => suite('wss'));

function suite(scheme: 'ws' | 'wss'): void {
  let network: Network | null;
  let broker: Run;
  let dataDir: string;
  let trust: NodeJS.ProcessEnv = {};
  const workers: ChildProcess[] = [];

  /** On machine 0, where the broker is. */
  function flowbus(...args: string[]): Run {
    const [program, ...before] = [...network!.on(0), process.execPath, MAIN];
    return new Run([...before, ...args], trust, undefined, program);
  }

  /** Resolves when it is in the group. */
  async function hire(machine: number, name: string, crew: string, lease: number): Promise<ChildProcess> {
    const url = `${scheme}://${network!.address(0)}:${PORT}`;
    const order = [crew, String(lease), String(HEARTBEAT)];
    const [program, ...args] = [...network!.on(machine), process.execPath, WORKER, url, name, ...order];
    const worker = spawn(program, args, {
      stdio: ['ignore', 2, 2, 'ipc'],
      env: { ...process.env, ...trust },
    });
    workers.push(worker);
    assert.deepEqual(await once(worker, 'message'), ['joined', undefined]);
    return worker;
  }

  /**
   * Gives the job to a worker on another machine than the broker's, while a second worker waits. Resolves
   * with both.
   */
  async function employ(crew: string, lease: number): Promise<[ChildProcess, ChildProcess]> {
    const worker = await hire(1, 'worker', crew, lease);
    const begun = once(worker, 'message');
    assert.equal(await flowbus('pub', `${crew}.new`, 'paint', '--assured', '--url', url()).exit(), 0);
    await begun;
    return [worker, await hire(0, 'colleague', crew, lease)];
  }

  const url = (): string => `${scheme}://127.0.0.1:${PORT}`;

  before(async function () {
    network = await Network.make(2);
    if (network === null) return this.skip();
    dataDir = tempDir('silent');
    const flags = [
      '--host',
      '0.0.0.0',
      '--allow-unauthenticated',
      '--port',
      String(PORT),
      '--shards=4',
      '--min-shards=4',
      '--data-dir',
      dataDir,
    ];
    if (scheme === 'wss') {
      const authority = new Authority();
      const { files } = authority.issue(`IP:127.0.0.1,IP:${network.address(0)}`);
      flags.push('--tls-cert-file', files.tlsCertFile, '--tls-key-file', files.tlsKeyFile);
      trust = { NODE_EXTRA_CA_CERTS: authority.caFile };
    }
    broker = flowbus('start', '--json', '--heartbeat-interval', `${HEARTBEAT}ms`, ...flags);
    await broker.until('ready line', () => broker.out.includes('\n'));
  });
  afterEach(async () => {
    for (const worker of workers.splice(0)) {
      if (worker.exitCode !== null || worker.signalCode !== null) continue;
      worker.kill('SIGKILL');
      await once(worker, 'exit');
    }
  });
  after(async () => {
    if (network === null) return;
    broker.child.kill('SIGTERM');
    await broker.exit();
    await network.close();
  });

  it('keep it until their lease ends when only the process is paused', async () => {
    const lease = 5000;
    const since = performance.now();
    const [worker, colleague] = await employ('painters', lease);
    worker.kill('SIGSTOP');
    await once(colleague, 'message');
    assert.ok(performance.now() - since > lease, 'the worker was taken for dead');
  });

  it('lose it long before their lease ends when their machine is gone', async () => {
    const [, colleague] = await employ('writers', 600_000);
    await network!.set({ cut: [[0, 1]] });
    await once(colleague, 'message');
  });
}
