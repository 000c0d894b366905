/** What a stop says to whom. support/deploys.json has the wording for both SDKs. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { ConnectOptions, Task } from '../../../lib/client/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { type Code, PROMPTS, review } from '../../support/reviewer.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents } from '../broker/node.js';
import { Run } from '../cli/run.js';
import { call, joinWith, startSecured, tokenFor } from '../security/secured.js';

const OPERATOR: Grant = { admin: true, subscribe: ['_capability.*'] };
const EDITED = { prompts: PROMPTS.with(1, PROMPTS[1].replace('50', '500')) };
const SECRETS = /Acme|euros|DE02|DE99|Ann|Bob|ann@/;

describe('A stop', function () {
  this.timeout(60_000);
  const key = randomBytes(32);
  let node: RunningNode;
  let tasks: Record<'prompt' | 'tool' | 'subtask' | 'encrypted', Task>;

  async function stop(name: string, code: Code, options?: ConnectOptions): Promise<Task> {
    const agent = (await joinWith(node, name, undefined, options)).on('error', () => {});
    let deployed: Code = {};
    const mail = `${name}-mail`;
    await agent.work(mail, () => 'sent');
    await agent.work(name, (task) => review(task, { ...deployed, mail }), { durable: true, suspendAfter: 0 });
    const task = await agent.task({ capability: name }, '');
    await until('the question', async () => (await task.refresh()).suspended?.for[0] === 'answer');
    deployed = code;
    await task.answer('yes');
    await assert.rejects(task.result(), /REPLAY_DIVERGED/);
    return task;
  }

  async function show({ address }: Task, name: string, grant?: Grant, ...flags: string[]): Promise<string> {
    const run = new Run([
      'task',
      'show',
      address,
      '--url',
      node.url,
      '--token',
      await tokenFor(name, grant),
      ...flags,
    ]);
    assert.equal(await run.exit(), 0, run.err);
    return run.out;
  }

  before(async () => {
    node = await startSecured({ shards: 1, dataDir: tempDir('stops') });
    const [prompt, tool, subtask, encrypted] = await Promise.all([
      stop('prompt', EDITED),
      stop('tool', { payment: { iban: 'DE99', amount: 50, 'ann@shop.test': true } }),
      stop('subtask', { letter: { to: 'Bob', subject: 'Sorry' } }),
      stop('encrypted', EDITED, { encryptionKey: key }),
    ]);
    tasks = { prompt, tool, subtask, encrypted };
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });

  it('tells its asker which parts differ, and quotes none', async () => {
    const expected = [
      [tasks.prompt, /LLM call 2 \(event \d+\): system message 1 is 1 character longer\./],
      [tasks.encrypted, /LLM call 2 \(event \d+\): system message 1 is 1 character longer\./],
      [
        tasks.tool,
        /the tool pay \(event \d+\)\. Since then, the field iban has changed, another field is new\./,
      ],
      [tasks.subtask, /capability:subtask-mail \(event \d+\)\. Since then, the field to has changed\./],
    ] as const;
    for (const [task, text] of expected) await assert.rejects(task.result(), text);
    const own = [show(tasks.prompt, 'prompt'), show(tasks.tool, 'tool'), show(tasks.subtask, 'subtask')];
    for (const out of await Promise.all(own)) {
      const [, n] = /\(event (\d+)\)/.exec(out)!;
      assert.match(out, new RegExp(`^ +${n} .*<- the replay differs here$`, 'm'));
      assert.doesNotMatch(out, SECRETS);
    }
  });

  it('shows the text only to an admin who may read the payloads, and has their key', async () => {
    const file = join(tempDir('key'), 'key');
    writeFileSync(file, key.toString('base64'));
    const [plain, withKey, ...others] = await Promise.all([
      show(tasks.prompt, 'operator', OPERATOR),
      show(tasks.encrypted, 'operator', OPERATOR, '--encryption-key-file', file),
      show(tasks.encrypted, 'operator', OPERATOR),
      show(tasks.prompt, 'narrow', { admin: true, subscribe: [] }, '--json'),
    ]);
    for (const out of [plain, withKey])
      assert.match(out, /system message 1\n +- You judge .* 50 euros.*\n +\+ You judge .* 500 euros/);
    assert.match(plain, /pay, .*: \{"at":"1970-01-01T00:00:00.000Z","receipt":"\(3 bytes\)"\}\n/);
    const list = await call(node, await tokenFor('operator', OPERATOR), 'GET /v1/tasks?state=failed');
    for (const out of [...others, JSON.stringify(list.body)]) assert.doesNotMatch(out, SECRETS);
  });
});
