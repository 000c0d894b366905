/** The limits `stored` and `mailboxes` of the rights file, as they apply to tasks. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { fileURLToPath } from 'node:url';
import type { Agent, RunningTask, Task } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents } from '../integration/broker/node.js';
import { range } from '../integration/security/arrivals.js';
import {
  ADMIN,
  ChangingFile,
  call,
  joinWith,
  outcomeOf,
  startSecured,
  tokenFor,
} from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const CLI = fileURLToPath(new URL('../../ops/cli/main.js', import.meta.url));
const RIGHTS = { limits: { agents: { 'red-*': { stored: '400KiB' }, 'few-*': { mailboxes: 1 } } } };
const REFUSAL = { code: 'MAILBOX_FULL', message: /the limit `stored`/ };

for (const [what, archiveSize, keptOf12] of [
  ['an archive', 2 ** 30, 12],
  ['no archive', 0, 7],
] as const)
  describe(`the limits of an asker, on a node with ${what}`, () => limitsOfAnAsker(archiveSize, keptOf12));

function limitsOfAnAsker(archiveSize: number, keptOf12: number): void {
  let node: RunningNode;
  let file: ChangingFile;
  let worker: Agent;

  const submit = (asker: Agent, capability: string, size = 10): Promise<Task> =>
    asker.task({ capability }, new Uint8Array(size), { waitForWorker: true, onQuestion: () => 'yes' });
  /** A list does not count as reading the result. */
  const kept = async (asker: Agent, state: string): Promise<number> => {
    const { body } = await call(
      node,
      await tokenFor(asker.agentId),
      `GET /v1/tasks?mine=true&state=${state}`,
    );
    return (body.tasks as unknown[]).length;
  };

  before(async () => {
    file = new ChangingFile(RIGHTS);
    node = await startSecured({
      shards: 2,
      archiveSize,
      rightsFile: file.path,
      dataDir: tempDir('task-limits'),
    });
  });
  beforeEach(async () => {
    worker = await joinWith(node, 'worker');
    worker.on('error', () => {});
  });
  afterEach(closeAgents);
  after(() => node.stop());

  describe('mailboxes', () => {
    it('counts a mailbox that an HTTP request creates, and no client waits at the limit', async () => {
      const token = await tokenFor('few-asker');
      const post = async (capability: string): Promise<number> =>
        (await call(node, token, `POST /v1/tasks?capability=${capability}&waitForWorker=true`, 'hello'))
          .status;
      assert.deepEqual([await post('first'), await post('first'), await post('second')], [202, 202, 429]);

      const report = {
        host: 'h',
        key: 'k',
        capability: 'third',
        min: 0,
        max: 1,
        slots: [],
        leaving: [],
        isFailing: false,
        crashes: [],
      };
      const { body } = await call(node, token, 'POST /v1/supervisors', JSON.stringify(report));
      assert.match(JSON.stringify(body), /LIMIT_REACHED/);

      await assert.rejects(submit(await joinWith(node, 'few-asker'), 'fourth'), { code: 'LIMIT_REACHED' });

      const env = { ...process.env, FLOWBUS_URL: node.url, FLOWBUS_TOKEN: token };
      const args = [CLI, 'task', 'run', 'fifth', 'hello', '--wait-for-worker'];
      const cli = spawn(process.execPath, args, {
        env,
        stdio: ['ignore', 'ignore', 'pipe'],
        timeout: 30_000,
      });
      const [errors] = await Promise.all([cli.stderr.toArray(), once(cli, 'exit')]);
      assert.match(errors.join(''), /limits the mailboxes/);
    });
  });

  describe('stored', () => {
    for (const size of [45_000, 140_000])
      it(`refuses questions of ${size} bytes at one and a half times the limit, and the task can still end`, async () => {
        const asker = await joinWith(node, `red-${size}`);
        let asked = 0;
        await worker.work(`browse-${size}`, async (task) => {
          await assert.rejects(async () => {
            for (; asked < 20; asked++) await task.ask(new Uint8Array(size));
          }, REFUSAL);
          await assert.rejects(submit(asker, 'other'), REFUSAL);
          return new Uint8Array(1_000_000);
        });
        await (await submit(asker, `browse-${size}`)).result();
        assert.equal(asked, size === 45_000 ? 13 : 4);
        await until('room', async () => (await outcomeOf(submit(asker, 'other'))) === 'ok');
      });

    it('takes the result that a parent waits for, although its unread siblings exceed the limit', async () => {
      const red = await joinWith(node, 'red-album');
      const draw = async (task: RunningTask): Promise<Uint8Array> => {
        await until('its turn', async () => (task.json() === 0 ? isFull() : pages.length > 0));
        return new Uint8Array(300_000);
      };
      const isFull = async (): Promise<boolean> => {
        const { body } = await call(
          node,
          await tokenFor('root', ADMIN),
          'GET /v1/tasks?capability=draw&state=done',
        );
        return (body.tasks as unknown[]).length >= 3;
      };
      let pages: Task[] = [];
      await worker.work('draw', draw, { concurrency: 8 });
      await red.work('album', async (task) => {
        pages = await Promise.all(range(8).map((page) => task.subtask({ capability: 'draw' }, page)));
        for (const page of pages) await page.result();
      });
      await (await submit(red, 'album')).result();
    });

    it('lets tasks ask, stream and end while waiting ones fill the limit', async () => {
      const asker = await joinWith(node, 'red-backlog');
      const tasks: Task[] = [];
      await assert.rejects(async () => {
        for (;;) tasks.push(await submit(asker, 'backlog', 50_000));
      }, REFUSAL);
      await worker.work('backlog', async (task) => {
        await task.ask('May I?');
        await task.write('x'.repeat(1_000_000));
      });
      await Promise.all(tasks.map((task) => task.result()));
    });

    it('refuses text at twice the limit, and the tasks still end', async () => {
      const asker = await joinWith(node, 'red-streams');
      const tasks = await Promise.all(range(20).map(() => submit(asker, 'talk')));
      const codes: string[] = [];
      worker.on('error', ({ code }) => codes.push(code));
      await worker.work(
        'talk',
        async (task) => {
          await task.write('x'.repeat(50_000));
          await until('a refusal', () => codes.includes('MAILBOX_FULL'));
        },
        { concurrency: 20 },
      );
      await Promise.all(tasks.map((task) => outcomeOf(task.result())));
      assert.equal(await kept(asker, 'waiting,working,failed'), 0);
    });

    it('keeps no more results in memory than the limit, and refuses no task because of read ones', async () => {
      const [asker, other] = await Promise.all([joinWith(node, 'red-results'), joinWith(node, 'blue')]);
      await worker.work('draw', () => new Uint8Array(55_000));
      const draw = async (agent: Agent): Promise<void> => {
        await (await agent.task({ capability: 'draw' }, 'a cat')).result();
      };
      await draw(other);
      for (const _ of range(12)) await draw(asker);
      await until('the oldest to give way', async () => (await kept(asker, 'done')) === keptOf12);
      assert.equal(await kept(other, 'done'), 1);
      await submit(asker, 'unserved', 350_000);
    });

    it('drops no unread result, and refuses new tasks unless the archive takes them', async () => {
      const asker = await joinWith(node, 'red-unread');
      await worker.work('sketch', () => new Uint8Array(55_000));
      let accepted = 0;
      while (accepted < 20 && (await outcomeOf(asker.task({ capability: 'sketch' }, ''))) === 'ok') {
        accepted++;
        await until('its end', async () => (await kept(asker, 'waiting,working')) === 0);
      }
      assert.deepEqual([await kept(asker, 'done'), accepted === 20], [accepted, archiveSize > 0]);
    });

    it('applies to the results that are older than the limit', async () => {
      const probe = await joinWith(node, 'red-probe');
      file.write({});
      const asker = await joinWith(node, 'red-earlier');
      await until('no limit', async () => (await outcomeOf(submit(probe, 'unserved', 500_000))) === 'ok');
      await worker.work('paint', () => new Uint8Array(55_000));
      for (const _ of range(12)) await (await submit(asker, 'paint')).result();
      file.write(RIGHTS);
      await until('the limit', async () => (await outcomeOf(submit(probe, 'unserved'))) === REFUSAL.code);
      await until('the oldest to give way', async () => (await kept(asker, 'done')) === keptOf12);
      await submit(asker, 'unserved', 350_000);
    });
  });
}
