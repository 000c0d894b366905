/** Askers of tasks outlast the death of their broker without a retry loop. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { closeAgents, join } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';

const PROGRAM = fileURLToPath(new URL('asker-program.js', import.meta.url));
const QUICK = { reconnect: { minDelay: 10, maxDelay: 100 } };

describe('an asker whose broker is killed', function () {
  this.timeout(180_000);
  let broker: Broker;

  before(async () => {
    broker = await Broker.start({ shards: 2, dataDir: tempDir('asking'), logLevel: 'silent' });
  });
  afterEach(closeAgents);
  after(() => broker.stop());

  it('stays alive for the result that it awaits, survives a failure that it does not, and exits after close()', async () => {
    const running = promisify(execFile)(process.execPath, [PROGRAM, broker.url]);
    try {
      await Promise.race([once(running.child.stdout!, 'data'), running]);
      await broker.kill();
      await broker.begin();
      const worker = (await join(broker.url)).on('error', () => {});
      await worker.work('late', (task) => (task.text() === 'fail' ? assert.fail('as asked') : 'the result'));
      assert.deepEqual(await running, { stdout: 'asked\nthe result\n', stderr: '' });
    } finally {
      running.child.kill();
    }
  });

  it('gets each result of one Promise.all, and its keys stay in order', async () => {
    const [asker, worker] = await Promise.all([join(broker.url, QUICK), join(broker.url, QUICK)]);
    const numbers = Array.from({ length: 1000 }, (_, i) => i);
    const isKeyed = (i: number): boolean => i % 20 === 0;
    const begun = new Set<number>();
    await worker.work('double', (task) => begun.add(task.json()) && task.json<number>() * 2, {
      concurrency: 64,
    });
    let stored = 0;
    const results = Promise.all(
      numbers.map(async (i) => {
        const task = await asker.task({ capability: 'double' }, i, { key: isKeyed(i) ? 'one' : undefined });
        stored++;
        return (await task.result()).json();
      }),
    );
    await until('the first tasks are stored', () => stored > 0);
    await broker.kill();
    await broker.begin();
    assert.deepEqual(
      await results,
      numbers.map((i) => i * 2),
    );
    assert.deepEqual([...begun].filter(isKeyed), numbers.filter(isKeyed));
    assert.equal((await asker.tasks({ limit: 1 })).counts.done, numbers.length);
  });
});
