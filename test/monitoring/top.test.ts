/** `flowbus top` on a real broker with a stuck agent, a mailbox without consumers and dead letters. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { Grant } from '../../lib/security/grant.js';
import type { Snapshot } from '../../ops/cli/top/snapshot.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { call, joinWith, SECRET, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Terminal } from './terminal.js';

/** It sorts last by name, so only its trouble can put it on top. */
const STUCK = '翻訳者-7';
/** Would clear the screen, set the window's title and reverse the rest of the line. */
const NASTY = '\x1b[2J\x1b]0;x\x07\u202e!';
/** The broker keeps a capability as it is, but blanks the control characters in the reason of a nack. */
const AS_CAPABILITY = '\\u001b[2J\\u001b]0;x\\u0007\ufffd!';
const AS_REASON = '[2J ]0;x \ufffd!';

describe('flowbus top', function () {
  this.timeout(120_000);
  const brokers: Run[] = [];
  const runs: Run[] = [];
  const over = new AbortController();
  let node: Member;
  let token: string;
  let ticking: NodeJS.Timeout;

  function onTerminal(flags = '', cols?: number, rows?: number, as = token): Terminal {
    const terminal = new Terminal(`top ${flags}`, { FLOWBUS_URL: node.url, FLOWBUS_TOKEN: as }, cols, rows);
    runs.push(terminal.run);
    return terminal;
  }

  async function printed(grant: Grant, ...flags: string[]): Promise<string> {
    const command = new Command(['top', '--token', await tokenFor('viewer', grant), ...flags], node.url);
    assert.equal(await command.exit(), 0, command.err);
    return command.out;
  }

  const snapshot = async (grant: Grant): Promise<Snapshot> => JSON.parse(await printed(grant, '--json'));

  before(async () => {
    const flags = ['--shards=4', '--min-shards=4', '--data-dir=data', `--auth-secret=${SECRET}`];
    node = new Member(tempDir('top'), brokers, 'node-a', ...flags);
    await node.start();
    token = await tokenFor('viewer', { admin: 'read', subscribe: ['**'] });
    const boss = await joinWith(node, 'boss');
    const stuck = await joinWith(node, STUCK, undefined, { warnAfter: 2000 });
    stuck.on('warning', () => {});
    const hang = async (): Promise<void> => void (await once(over.signal, 'abort'));
    await stuck.subscribe('red.translate', hang, { group: 'crew', prefetch: 1, lease: 600_000 });
    const gone = await joinWith(node, 'gone');
    await gone.subscribe('blue.print', () => {}, { group: 'printers' });
    await gone.close();
    await boss.subscribe('red.parse', (message) => message.nack(NASTY, { retry: false }), {
      group: 'parsers',
    });
    for (const topic of ['red.translate', 'red.translate', 'red.translate', 'blue.print', 'red.parse'])
      await boss.publish(topic, 'task', { assured: true });
    await (await joinWith(node, 'clerk', undefined, { capabilities: [NASTY] })).subscribe('tick', () => {});
    ticking = setInterval(() => boss.publish('tick', 'now'), 20);
    await until('all the trouble', async () => {
      const { activity, deadLetters, stats } = await snapshot({ admin: 'read' });
      const isTimed = stats?.cluster.liveLatency.p99 !== null;
      return activity?.agents[0].trouble === 'task' && deadLetters?.letters.length === 1 && isTimed;
    });
  });
  afterEach(() => endAll(runs.splice(0)));
  after(async () => {
    clearInterval(ticking);
    over.abort();
    await closeAgents();
    await endAll(brokers);
  });

  it('shows all parts, with the stuck agent on top and what waits for it', async () => {
    const terminal = onTerminal();
    const screen = await terminal.shows(
      /^flowbus {2}1 stuck {2}2 ok .* q quits$/m,
      /^in [\d.]+\/s .* out [\d.]+\/s /m,
      /^latency P50 [\d.]+ m?s .* P99 [\d.]+ m?s /m,
      /^backlog 3 {2}dead letters 1$/m,
      /^messages +·+[▁-█]+ +[\d.]+\/s +·+[▁-█]+ /m,
      /^AGENT .*\n翻訳者-7 +stuck +3 jobs .*\n {2}has held 1 job of group:crew:red\.translate for \d+ s\nboss +ok /m,
      /^group:crew:red\.translate +stuck consumer +2 .*\ngroup:printers:blue\.print +no consumer +1 /m,
      /^red\.parse .* \d+-\d+ /m,
      /^node-a +4\/4 active /m,
      /^node-a\/3 +active /m,
    );
    assert.ok(screen.includes(AS_REASON), screen);
    assert.doesNotMatch(screen, /group:parsers:red\.parse +(ok|behind)/);
    // Each of the three wide characters takes two cells.
    const columnOf = (start: string, word: string) =>
      screen
        .split('\n')
        .find((line) => line.startsWith(start))
        ?.indexOf(word);
    assert.equal(columnOf(STUCK, 'stuck')! + 3, columnOf('AGENT', 'STATE'));
  });

  it('follows a resize without waiting for the next update', async () => {
    const terminal = onTerminal('--interval 1h');
    await terminal.shows(/^AGENT .* SHARD$/m, /^node-a\/3 /m);
    terminal.resize(30, 5);
    await terminal.shows(
      /^flowbus {2}\d stuck.*…\nAGENT \(1 of 3\) +STATE\n翻訳者-7 +stuck\n {2}has held 1 job.*…$/,
    );
    terminal.resize(1, 1);
    terminal.resize(130, 50);
    await terminal.shows(/^flowbus /, /^AGENT .* SHARD$/m, /^node-a\/3 .*$/m);
  });

  const ENDINGS: Record<string, (terminal: Terminal) => void> = {
    q: (terminal) => terminal.type('q'),
    'Ctrl-C': (terminal) => terminal.type('\x03'),
    SIGTERM: (terminal) => terminal.signal('SIGTERM'),
  };
  for (const [name, end] of Object.entries(ENDINGS)) {
    it(`restores the terminal at ${name}`, async () => {
      const terminal = onTerminal('--interval 1h');
      await terminal.shows(/q quits/);
      assert.equal(terminal.emulator.buffer.active.type, 'alternate');
      end(terminal);
      assert.equal(await terminal.restored(), 'before\nexit 0');
    });
  }

  it('leaves one snapshot on the terminal with --once', async () => {
    assert.match(
      await onTerminal('--once').restored(),
      /^before\nflowbus {2}\d stuck.*\nnode-a\/3 .*\nexit 0$/s,
    );
  });

  it('prints one snapshot into a pipe, without control characters', async () => {
    const run = new Run(['top'], { FLOWBUS_URL: node.url, FLOWBUS_TOKEN: token });
    runs.push(run);
    assert.equal(await run.exit(), 0, run.err);
    assert.match(run.out, /^翻訳者-7 +stuck .* node-a\/\d$/m);
    assert.ok(run.out.includes(AS_REASON), run.out);
    assert.doesNotMatch(run.out.replaceAll('\n', ''), /[\p{Cc}\p{Bidi_Control}]/u);
  });

  it('prints one object with --json', async () => {
    const { stats, history, activity, mailboxes, directory, refused } = await snapshot({ admin: 'read' });
    assert.deepEqual(
      [stats?.nodes[0].node, history?.nodes, activity?.agents[0].agentId],
      ['node-a', ['node-a'], STUCK],
    );
    assert.deepEqual(
      mailboxes?.inTrouble.map(({ state }) => state),
      ['stuck consumer', 'no consumer'],
    );
    assert.deepEqual([mailboxes?.checked, mailboxes?.complete, directory, refused], [3, true, null, {}]);
  });

  it('shows an admin of some topics only their mailboxes and dead letters', async () => {
    const [red, blue] = [await printed({ admin: ['red.**'] }), await printed({ admin: ['blue.**'] })];
    assert.match(red, /^The token needs admin "read" for: figures, history, activity, recovery$/m);
    assert.match(red, /^red\.parse +hidden /m);
    assert.doesNotMatch(red, /blue\./);
    assert.match(blue, /^group:printers:blue\.print +no consumer .*\n\nNo dead letters$/m);
    assert.doesNotMatch(blue, /red\./);
  });

  it('shows a token without admin rights the directory, and claims nothing about the rest', async () => {
    const limited = await tokenFor('viewer', { subscribe: ['tick'] });
    const text = await onTerminal('', 120, 24, limited).shows(/^clerk .* node-a\/\d/m, /^翻訳者-7 /m);
    assert.match(
      text,
      /^The token needs admin "read" for: figures, history, activity, mailboxes, dead letters, recovery$/m,
    );
    assert.ok(text.includes(AS_CAPABILITY), text);
    assert.doesNotMatch(text, /^No /m);
    const { stats, refused } = await snapshot({ subscribe: ['tick'] });
    assert.deepEqual([stats, refused.stats?.code], [null, 'FORBIDDEN']);
  });

  it('ends with exit code 3 without a token or a broker', async () => {
    const withoutToken = new Command(['top'], node.url);
    const withoutBroker = new Command(['top'], `ws://127.0.0.1:${await freePort()}`);
    assert.deepEqual([await withoutToken.exit(), await withoutBroker.exit()], [3, 3]);
    assert.match(withoutToken.err, /\(UNAUTHORIZED\)/);
    assert.match(withoutBroker.err, /\(CONNECT_FAILED\)/);
  });

  it('restores the terminal and says why when its token is revoked', async () => {
    const terminal = onTerminal('--interval 1s', 200, 24, await tokenFor('leaver', { admin: 'read' }));
    await terminal.shows(/q quits/);
    assert.equal(
      (await call(node, await tokenFor('root', { admin: true }), 'POST /v1/revocations/leaver')).status,
      200,
    );
    assert.match(await terminal.restored(), /^before\nflowbus: .*TOKEN_REVOKED.*\nexit 3$/s);
  });

  // This test comes last, because the restart ends the trouble.
  it('marks its screen as out of date while the broker is down, and then goes on', async () => {
    const terminal = onTerminal('--interval 1s');
    await terminal.shows(/1 stuck/);
    clearInterval(ticking);
    await node.kill();
    await terminal.shows(/^flowbus {2}OUT OF DATE {2}\d stuck/, /^Trying again: /m);
    await node.start();
    await joinWith(node, 'newcomer');
    const screen = await terminal.shows(/^flowbus {2}(?!OUT OF DATE)/, /^newcomer /m);
    assert.doesNotMatch(screen, /Trying again/);
  });
});

describe('flowbus top on two nodes without a data directory', function () {
  this.timeout(120_000);
  const runs: Run[] = [];

  after(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('shows both, and goes on with the second address when the first node is lost', async () => {
    const dir = tempDir('top');
    const a = new Member(dir, runs, 'node-a', '--shards=1', '--mesh-port=0');
    await a.start();
    const b = new Member(dir, runs, 'node-b', '--shards=1', '--mesh-port=0', `--join=${a.address}`);
    await b.start();
    await untilComplete([a, b]);
    await join(b.url, 'faraway');
    const terminal = new Terminal('top --interval 1s', { FLOWBUS_URL: `${a.url},${b.url}` });
    runs.push(terminal.run);
    await terminal.shows(
      /^faraway .* node-b\/0$/m,
      /^No mailboxes or dead letters: the broker has no --data-dir$/m,
      /^node-a +1\/1 active .*\nnode-b +1\/1 active /m,
    );
    await a.kill();
    await terminal.shows(/^No answer from node node-a$/m, /^node-a +no answer .*\nnode-b +1\/1 active /m);
    await until('a dead node', async () => (await b.stateOf('node-a')) === 'dead');
    await closeAgents();
    await terminal.shows(
      /^flowbus {2}1 of 2 nodes /,
      /^backlog 0 \+ \? {2}dead letters 0 \+ \?$/m,
      /^No agent is connected, but nothing is known of node node-a$/m,
    );
  });
});
