/** Live text between nodes, and through crashes. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Agent, ConnectOptions } from '../../lib/client/index.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { assertFewSteps, Reader, workOnce } from '../integration/tasks/readers.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const TO = { capability: 'answer' };

describe('the live text of a task', function () {
  this.timeout(180_000);
  const runs: Run[] = [];
  let dir: string;

  beforeEach(() => {
    dir = tempDir('live-text');
  });
  afterEach(async () => {
    await closeAgents();
    await endAll(runs.splice(0));
  });

  async function agentOn({ url }: Member, options: ConnectOptions = {}): Promise<Agent> {
    const agent = await join(url, { reconnect: { minDelay: 20, maxDelay: 100 }, ...options });
    return agent.on('disconnect', () => {});
  }

  it('reaches each follower once and in order, although the broker is killed in the middle', async () => {
    const encryptionKey = randomBytes(32).toString('base64');
    writeFileSync(`${dir}/key`, encryptionKey);
    const broker = new Member(
      dir,
      runs,
      'alone',
      '--shards=4',
      '--min-shards=4',
      '--data-dir=d',
      '--resume-window=30s',
    );
    await broker.start();
    const work = await workOnce(await agentOn(broker, { encryptionKey }), TO.capability);
    const task = await (await agentOn(broker, { encryptionKey })).task(TO, '');
    const running = await work.task;
    const reader = new Reader(task);
    const command = new Run([
      'task',
      'follow',
      task.address,
      '--url',
      broker.url,
      '--encryption-key-file',
      `${dir}/key`,
    ]);
    runs.push(command);
    let text = '';
    let isOver = false;
    const writing = (async () => {
      for (let n = 0; !isOver; n++, await sleep(10)) {
        text += `wörd${n} `;
        void running.write(`wörd${n} `);
      }
    })();
    for (let kills = 0; kills <= 2; kills++) {
      const goal = text.length + 500;
      await until('more text', () => reader.text.length > goal && command.out.length > goal);
      if (kills === 2) break;
      await broker.kill();
      await broker.start();
    }
    isOver = true;
    await writing;
    work.end();
    assert.deepEqual([await reader.end, await new Reader(task).end, task.attempts], [text, text, 1]);
    assert.deepEqual([await command.ended, command.out], [0, `${text}\n`]);
    assert.doesNotMatch(command.err, /incomplete/);
  });

  it('crosses two links before it is stored, for the SDK and the command line, and so do large steps', async () => {
    const port = await freePort();
    const home = new Member(dir, runs, 'home', '--shards=2', '--data-dir=d', `--mesh-port=${port}`);
    const doors = ['b', 'c'].map(
      (name) => new Member(dir, runs, name, '--shards=1', '--mesh-port=0', `--join=127.0.0.1:${port}`),
    );
    for (const member of [home, ...doors]) await member.start();
    await untilComplete([home, ...doors]);
    const work = await workOnce(await agentOn(doors[0]), TO.capability);
    const task = await (await agentOn(doors[1])).task(TO, '');
    const running = await work.task;
    const reader = new Reader(task);
    const command = new Run(['task', 'follow', task.address, '--url', doors[1].url]);
    runs.push(command);
    const began = performance.now();
    for (let n = 1; n <= 30; n++) {
      void running.write('x');
      await reader.untilText('x'.repeat(n));
      await command.until('the text', () => command.out.length === n);
    }
    await assertFewSteps(task, began);
    const large = randomBytes(61_000);
    await running.progress(large);
    work.end();
    await reader.end;
    assert.ok(large.equals(reader.steps.at(-2)!.payload));
  });
});
