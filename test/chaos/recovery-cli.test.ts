/** `flowbus recovery` against a real broker. A small server stands in for rare answers. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import type { Message } from '../../lib/client/index.js';
import type { ShownEntry } from '../../lib/telemetry/recovery.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { Command } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('flowbus recovery', function () {
  this.timeout(120_000);
  let node: RunningNode;

  before(async () => {
    node = await startBroker({ shards: 2, dataDir: tempDir('recovery-cli') });
  });
  afterEach(closeAgents);
  after(() => node.kill());

  async function run(exit: number, ...words: string[]): Promise<Command> {
    const command = new Command(words, node.url);
    assert.equal(await command.exit(), exit, command.err);
    return command;
  }

  async function entries(...words: string[]): Promise<ShownEntry[]> {
    return (await run(0, 'recovery', ...words, '--json')).lines.map((line) => JSON.parse(line));
  }

  /** Runs a command against a server that gives `answers` in turn. */
  async function against(answers: [number, object][], exit: number, ...words: string[]): Promise<Command> {
    const server = createServer((_request, response) => {
      const [status, body] = answers.shift()!;
      response.writeHead(status).end(JSON.stringify(body));
    }).listen(0, '127.0.0.1');
    await once(server, 'listening');
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    return run(exit, 'recovery', ...words, '--url', url).finally(() => server.close());
  }

  it('takes actions, lists them oldest first, and prints the command that undoes each', async () => {
    const agent = await join(node.url, { agentId: 'clerk' });
    await agent.subscribe('forms.*', () => {}, { group: 'office' });
    await run(0, 'recovery', 'route-around', 'clerk', '--why', 'it \x1b[2J errs');
    await run(0, 'recovery', 'route-around', '--mailbox', 'group:office:forms.*', '--for', '1h');
    await run(0, 'recovery', 'scale', '--shards', '2');
    await run(0, 'recovery', 'emergency', '--keep', 'critical,high', '--for', '5m');
    assert.deepEqual(
      (await entries('ls', '--open')).map(({ state, steps: [{ action, count, keep }] }) => [
        state,
        action,
        count ?? keep,
      ]),
      [
        ['active', 'route-around', undefined],
        ['active', 'route-around', undefined],
        ['active', 'scale', 2],
        ['active', 'emergency', ['critical', 'high']],
      ],
    );
    assert.match((await run(0, 'top')).out, /^EMERGENCY MODE {2}4 actions in force /m);
    const latest = await run(0, 'recovery', 'ls', '--open', '--limit', '1');
    assert.match(latest.out, /^\S+ \S+ UTC {2}active {2}action: the cluster\n( {2}.*\n)+$/);
    assert.match(latest.err, /there are older entries/);
    const { out } = await run(0, 'recovery', 'ls', '--agent', 'clerk');
    assert.match(out, /^.* agent clerk\n {2}why +.*\[2J errs.*\n( {2}.*\n)+$/);
    assert.ok(!out.includes('\x1b'));

    const commands = [...(await run(0, 'recovery', 'ls')).out.matchAll(/^ {2}undo +flowbus (.*?) {2}#/gm)];
    for (const [, words] of commands) assert.match((await run(0, ...words.split(' '))).out, / undone /);
    assert.deepEqual(await entries('ls', '--open'), []);
  });

  it('waits until a reset is done, which is then too late to undo', async () => {
    const agent = await join(node.url, { agentId: 'stale' });
    const back = new Promise((resolve) => agent.on('reconnect', resolve));
    const [{ id, state }] = await entries('reset', 'stale', '--wait', '5s');
    assert.equal(state, 'done');
    await back;
    assert.match((await run(1, 'recovery', 'undo', id)).err, /too late.*\(CANNOT_UNDO\)/);
  });

  it('shows a proposal with the command that approves it', async () => {
    const agent = await join(node.url, { agentId: 'hung', warnAfter: 1000 });
    agent.on('warning', () => {});
    const hang = ({ signal }: Message) => once(signal, 'abort');
    await agent.subscribe('hang.*', hang, { group: 'crew', lease: 600_000 });
    await agent.publish('hang.on', 'job', { assured: true });
    const heir = await join(node.url, { agentId: 'heir' });
    let isTakenOver = false;
    const take = (): void => {
      isTakenOver = true;
    };
    await heir.subscribe('hang.*', take, { group: 'crew' });
    const isProposed = async (): Promise<boolean> =>
      (await entries('ls', '--open')).some(({ what }) => what.startsWith('Route around'));
    await until('a proposal', isProposed);
    assert.match((await run(0, 'top')).out, /^1 proposal {2}see: flowbus recovery ls --open$/m);
    const [, words] = /^ {2}approve +flowbus recovery (.*)$/m.exec((await run(0, 'recovery', 'ls')).out)!;
    assert.equal((await entries(...words.split(' '), '--no-wait'))[0].state, 'running');
    await until('the job', () => isTakenOver);
  });

  it('says what is wrong with an action', async () => {
    await join(node.url, { agentId: 'loner' });
    for (const [exit, words, expected] of [
      [1, 'reset nobody', /nobody.*\(UNKNOWN_AGENT\)/],
      [1, 'restart loner', /\(CANNOT_ACT\)/],
      [1, 'approve none', /\(NOT_FOUND\): "flowbus recovery ls"/],
      [1, 'route-around --mailbox agent:none', /\(NOT_FOUND\): "flowbus mailbox ls"/],
      [2, 'route-around', /\(BAD_OPTION\)/],
      [2, 'scale --workers 2', /\(BAD_OPTION\)/],
      [2, 'emergency --keep urgent', /\(BAD_OPTION\)/],
    ] as const)
      assert.match((await run(exit, 'recovery', ...words.split(' '))).err, expected);
  });

  it('fails when its action fails', async () => {
    const running = { id: 'a', state: 'running', outcome: '' };
    const failed = { ...running, state: 'failed', outcome: 'It did not come back.' };
    const answers = [running, running, failed].map((entry): [number, object] => [200, entry]);
    const { out, err } = await against(answers, 1, 'reset', 'gone', '--json');
    assert.deepEqual(JSON.parse(out), failed);
    assert.match(err, /"code":"ACTION_FAILED","message":"It did not come back"/);
  });

  it('names the agents that fail again and again', async () => {
    const patterns = [{ agentId: 'flaky', failures: 3, since: 0, why: 'It crashed.' }];
    const { err } = await against([[200, { entries: [], cursor: null, mode: 'auto', patterns }]], 0, 'ls');
    assert.match(err, /^flowbus: flaky has failed 3 times since 1970-01-01 00:00:00 UTC\. .*It crashed\.$/m);
  });
});
