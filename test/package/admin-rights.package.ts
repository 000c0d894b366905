/** A node of the first release knows no rights. An admin must not get past its limits by way of such a node. */
import assert from 'node:assert/strict';
import type { LetterCount, LetterDetail, LetterPage } from '../../lib/dead-letter.js';
import { closeAgents } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member } from '../integration/member.js';
import { call, joinWith, SECRET, tokenFor } from '../integration/security/secured.js';
import { TapReader } from '../support/tap-reader.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { firstRelease } from './first-release.js';

/** With this many groups, each team has mailboxes on both nodes. */
const TOPICS = ['red', 'blue'].flatMap((team) => [0, 1, 2, 3, 4, 5, 6, 7].map((job) => `${team}.${job}`));

describe('admin rights beside the first release', function () {
  this.timeout(300_000);

  const runs: Run[] = [];
  const old = firstRelease();
  let today: Member;
  let first: Member;
  let root: string;
  /** The id of a letter of the team red on the old node. */
  let oldLetter: string;

  async function ask<T>(token: string, request: string): Promise<T> {
    const { status, body } = await call(today, token, request);
    assert.equal(status, 200, JSON.stringify(body));
    return body as T;
  }

  async function verdictOf({ url }: Member): Promise<string> {
    const command = new Command(['cluster', '--token', root], url);
    await command.exit();
    return command.err;
  }

  const letters = async (token: string) => (await ask<LetterPage>(token, 'GET /v1/dead-letters')).letters;

  before(async () => {
    const dir = tempDir('admin');
    const ports = [await freePort(), await freePort()];
    [today, first] = ['today', 'first'].map((name, i) => {
      const mesh = [`--mesh-port=${ports[i]}`, `--join=127.0.0.1:${ports[1 - i]}`];
      const flags = ['--shards=1', `--auth-secret=${SECRET}`, `--data-dir=${name}`, '--max-attempts=1'];
      return new Member(dir, runs, name, ...flags, ...mesh);
    });
    first.program = old.program;
    root = await tokenFor('root', { admin: true });
    await Promise.all([today.start(), first.start()]);
    await until('the link', async () => (await verdictOf(today)).includes('too old'));

    const agent = await joinWith(today, 'worker');
    agent.on('error', () => {});
    const fail = (): never => {
      throw new Error('a secret reason');
    };
    for (const topic of TOPICS) await agent.subscribe(topic, fail, { group: 'crew' });
    for (const topic of TOPICS) await agent.publish(topic, 'a secret payload', { assured: true });
    await until('the dead letters', async () => (await letters(root)).length === TOPICS.length);
    oldLetter = (await letters(root)).find(
      ({ id, topic }) => id.endsWith('@first') && topic.startsWith('red'),
    )!.id;
  });
  after(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('do not count, whichever node is asked', async () => {
    for (const member of [today, first])
      assert.equal(
        await verdictOf(member),
        'flowbus: rights do not count: first (too old to enforce them)\n',
      );
  });

  it('hide the content of a letter that the old node holds', async () => {
    const shown = await ask<LetterDetail>(root, `GET /v1/dead-letters/${oldLetter}`);
    assert.doesNotMatch(JSON.stringify([shown, await letters(root)]), /secret/);
    const reader = await tokenFor('reader', { admin: 'read', subscribe: ['red.*'] });
    assert.match(JSON.stringify(await ask(reader, `GET /v1/dead-letters/${oldLetter}`)), /a secret payload/);
  });

  it('let a tap name the old node as missing, and leave its link alone', async () => {
    const tap = await TapReader.open(today.url, root);
    const agent = await joinWith(today, 'tapped');
    agent.publish('news', '');
    await tap.accountsFor(1, ['first']);
    await tap.close();
    for (const { missing } of tap.samples) assert.deepEqual(missing, ['first']);
    assert.deepEqual((await ask<LetterPage>(root, 'GET /v1/dead-letters')).missing, []);
  });

  it('let the figures and their history name the old node as missing', async () => {
    for (const route of ['GET /v1/stats', 'GET /v1/stats/history'])
      assert.deepEqual((await ask<{ missing: string[] }>(root, route)).missing, ['first']);
  });

  it('refuse to show or remove the jobs of the old node, and leave its link alone', async () => {
    const { mailbox } = await ask<LetterDetail>(root, `GET /v1/dead-letters/${oldLetter}`);
    for (const { url } of [today, first])
      for (const args of [['show'], ['rm', '--job=1']]) {
        const command = new Command(['mailbox', ...args, mailbox, '--token', root], url);
        assert.equal(await command.exit(), 1);
        assert.match(command.err, /is too old to show or remove/);
        assert.doesNotMatch(command.err, /same message id/);
      }
    assert.deepEqual((await ask<LetterPage>(root, 'GET /v1/dead-letters')).missing, []);
  });

  it('let a route name the old node as missing, and an update reach it', async () => {
    assert.deepEqual((await ask<{ missing: string[] }>(root, 'GET /v1/route/red.0')).missing, ['first']);
    const { connect } = (await import(old.sdk)) as typeof import('../../lib/client/index.js');
    const oldAsker = await connect(today.url, { agentId: 'old-asker', token: await tokenFor('old-asker') });
    try {
      const near = (await joinWith(today, 'near')).on('message', () => 'near');
      await near.update({ capabilities: ['read', 'write'], busy: true });
      assert.equal((await oldAsker.request({ capability: 'write' }, 'who?')).text(), 'near');

      const far = await joinWith(first, 'far', undefined, { capabilities: ['read'] });
      const both = { capabilities: ['read', 'write'] };
      await until(
        'the update',
        async () => `${(await far.agents(both)).map((one) => one.agentId)}` === 'near',
      );
      assert.equal((await far.sendTo(both, 'hello', { all: true })).reached, 1);
      await assert.rejects(far.update({ busy: true }), { code: 'BROKER_TOO_OLD' });
      await assert.rejects(far.route('red.0'), { code: 'BROKER_TOO_OLD' });
      const { body } = await call(first, root, 'GET /metrics');
      assert.doesNotMatch(body.text as string, /code="BAD_(TYPE|CONTROL)".* [1-9]/);
    } finally {
      await oldAsker.close();
    }
  });

  it('keep an admin of some topics away from the old node', async () => {
    const red = await tokenFor('red-ops', { admin: ['red.**'] });
    const all = (await letters(root)).map(({ id, topic }) => ({ id, topic }));
    const reachable = all.filter(({ id, topic }) => id.endsWith('@today') && topic.startsWith('red'));
    assert.ok(reachable.length > 0);
    const page = await ask<LetterPage>(red, 'GET /v1/dead-letters');
    assert.deepEqual(
      [page.letters.map(({ id }) => id), page.missing],
      [reachable.map(({ id }) => id), ['first']],
    );
    for (const method of ['GET', 'DELETE'])
      assert.equal(
        (await call(today, red, `${method} /v1/dead-letters/${oldLetter}`)).body.code,
        'FORBIDDEN',
      );

    const { done, missing } = await ask<LetterCount>(red, 'DELETE /v1/dead-letters?all=true');
    assert.deepEqual([done, missing], [reachable.length, ['first']]);
    assert.equal((await letters(root)).length, all.length - reachable.length);
  });
});
