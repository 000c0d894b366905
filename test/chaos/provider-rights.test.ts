/** The rights and limits of a provider's tokens, and `flowbus token explain`. */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import type { Agent } from '../../lib/client/index.js';
import { suffixOf } from '../../lib/security/names.js';
import { subjectIn } from '../../lib/security/token-text.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, Run } from '../integration/cli/run.js';
import {
  ADMIN,
  ChangingFile,
  call,
  joinWith,
  outcomeOf,
  startSecured,
  tokenFor,
} from '../integration/security/secured.js';
import { Provider } from '../support/provider.js';
import { tempDir } from '../support/temp-dir.js';

const RED = { publish: ['red.**'], subscribe: ['red.**'] };
const RIGHTS = {
  subjects: { 'sa:*': { publish: ['work'] } },
  claims: { groups: { red: RED } },
  limits: {
    subjects: {
      'sa:few.*': { connections: 2 },
      'sa:slow.*': { messages: 0.01 },
      'sa:small.*': { stored: '3KiB' },
    },
  },
};

function endOf(agent: Agent): Promise<{ code: string; message: string }> {
  return new Promise((resolve) => agent.on('disconnect', resolve));
}

describe('the tokens of a provider', () => {
  let provider: Provider;
  let node: RunningNode;
  let file: ChangingFile;

  before(async () => {
    provider = await Provider.start();
    file = new ChangingFile(RIGHTS);
    node = await startSecured({
      ...provider.settings,
      rightsFile: file.path,
      rightsClaim: 'custom:flowbus',
      manyAgents: true,
      expiryGrace: 0,
      dataDir: tempDir('data'),
    });
  });
  afterEach(closeAgents);
  after(async () => {
    await node.stop();
    provider.stop();
  });

  const joinAs = (text: string, token: string): Promise<Agent> =>
    join(node.url, { agentId: text + suffixOf(subjectIn(token)!), token, reconnect: false });

  async function explained(token: string, ...flags: string[]): Promise<[number, string]> {
    const command = new Command(['token', 'explain', new ChangingFile(token).path, ...flags], node.url);
    const exit = await command.exit();
    assert.ok(!(command.out + command.err).includes(token));
    return [exit, command.out + command.err];
  }

  it('get nothing without a claim or an entry', async () => {
    const token = await provider.sign({ sub: 'eve@example.com', groups: ['blue'] });
    await assert.rejects(joinAs('eve', token), {
      code: 'UNAUTHORIZED',
      message: /"eve@example.com". Give it a token with rights/,
    });
    assert.equal((await call(node, token, 'GET /v1/agents')).status, 401);
  });

  it('get the rights in the claim that the setting names', async () => {
    const token = await provider.sign({ sub: 'bob@example.com', 'custom:flowbus': JSON.stringify(RED) });
    assert.ok((await call(node, token, 'POST /v1/publish/red.a', 'x')).status < 300);
    assert.equal((await call(node, token, 'POST /v1/publish/blue.a', 'x')).status, 403);
  });

  it('share the connections, the rate and the stored bytes of their subject', async () => {
    const few = await provider.sign({ sub: 'sa:few.1' });
    const outcomes: string[] = [];
    for (const name of ['a', 'b', 'c']) outcomes.push(await outcomeOf(joinAs(name, few)));
    assert.deepEqual(outcomes, ['ok', 'ok', 'LIMIT_REACHED']);

    const reader = await joinWith(node, 'reader');
    await reader.subscribe('work', () => new Promise(() => {}), { group: 'readers' });
    const store = (agent: Agent): Promise<string> =>
      outcomeOf(agent.publish('work', 'x'.repeat(2000), { assured: true }));
    const small = await provider.sign({ sub: 'sa:small.1' });
    assert.equal(await store(await joinAs('a', small)), 'ok');
    assert.equal(await store(await joinAs('b', small)), 'MAILBOX_FULL');
    assert.equal(await store(await joinAs('b', await provider.sign({ sub: 'sa:small.2' }))), 'ok');

    const slow = await provider.sign({ sub: 'sa:slow.1' });
    assert.equal(await store(await joinAs('a', slow)), 'ok');
    const { status, body } = await call(node, slow, 'POST /v1/publish/work', 'x');
    assert.equal(status, 429);
    assert.match(String(body.message), /The subject sa:slow.1 is over its rate/);
  });

  it('end when they expire', async () => {
    const token = await provider.sign({ sub: 'sa:brief', exp: Math.ceil(Date.now() / 1000) + 2 });
    const error = await endOf(await joinAs('a', token));
    assert.equal(error.code, 'TOKEN_EXPIRED');
  });

  it('are explained by a broker', async () => {
    const ann = { sub: 'ann@example.com', groups: ['red'] };
    const [exit, text] = await explained(await provider.sign(ann), '--agent-id', 'laptop');
    assert.equal(exit, 0, text);
    assert.match(
      text,
      /subject +ann@example.com\n +name +laptop~\w{16}\n +entry claims.groups.red +{"publish":\["red/,
    );
    const refusals: [object, RegExp][] = [
      [{ aud: 'shop' }, /another audience.*wants flowbus\n.*kid +first\n.*aud +shop\n/s],
      [{ exp: 1_000_000_000 }, /has expired.*exp +2001-09-09 01:46:40 UTC/s],
      [{ groups: ['blue'] }, /Nothing grants rights to the subject.*groups +\["blue"\]/s],
    ];
    for (const [claims, reason] of refusals) {
      const [exit, text] = await explained(await provider.sign({ ...ann, ...claims }));
      assert.equal(exit, 1, text);
      assert.match(text, reason);
    }
    assert.deepEqual(await explained('no\ntoken'), [1, 'refused: the token is malformed\n']);
  });

  it("are explained from standard input with the broker's settings", async () => {
    const config = new ChangingFile({ ...provider.settings, rightsFile: file.path });
    const run = new Run(['token', 'explain', '--config', config.path, '--json']);
    run.child.stdin!.end(await provider.sign({ sub: 'sa:x' }));
    assert.equal(await run.exit(), 0, run.err);
    assert.deepEqual(JSON.parse(run.out).entries, [{ place: 'subjects.sa:*', grant: { publish: ['work'] } }]);
  });

  it('are explained for an agentId behind a proxy that asks for a password', async () => {
    const headers = { Authorization: 'Basic YTpi', 'Flowbus-Token': await provider.sign({ sub: 'sa:x' }) };
    const url = `${node.url.replace('ws', 'http')}/v1/whoami?explain=true&agent=a${suffixOf('sa:x')}`;
    const response = await fetch(url, { headers });
    assert.equal(response.status, 200, await response.text());
  });

  it('get the rights of one of 200 groups, until a reload takes the entry', async () => {
    const groups = [...Array.from({ length: 199 }, () => randomUUID()), 'red'];
    const token = await provider.sign({ sub: 'ann@example.com', groups });
    const agents = await Promise.all(['a', 'b', 'c', 'd'].map((name) => joinAs(name, token)));
    const admin = await tokenFor('admin', ADMIN);
    for (const agent of agents) {
      assert.equal(await outcomeOf(agent.subscribe('red.a', () => {})), 'ok');
      assert.equal(await outcomeOf(agent.subscribe('blue.a', () => {})), 'FORBIDDEN_TOPIC');
      const { body } = await call(
        node,
        admin,
        `GET /v1/can?agent=${agent.agentId}&action=publish&subject=red.a`,
      );
      assert.deepEqual([body.allowed, body.entries], [true, ['claims.groups.red']]);
    }
    const { body } = await call(
      node,
      admin,
      'GET /v1/can?agent=eve@example.com&action=publish&subject=red.a',
    );
    assert.equal(body.allowed, false);

    const ends = agents.map(endOf);
    file.write({ subjects: RIGHTS.subjects });
    for (const error of await Promise.all(ends)) {
      assert.equal(error.code, 'RIGHT_WITHDRAWN');
      assert.match(error.message, /Nothing grants rights/);
    }
  });
});
