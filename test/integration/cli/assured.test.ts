/** Mailboxes from the command line: `sub --group`, `sub --capability`, `pub --assured`. */
import assert from 'node:assert/strict';
import { join as path } from 'node:path';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { Command, Run } from './run.js';

describe('flowbus, with mailboxes', function () {
  this.timeout(60_000);
  let dir: string;
  let node: RunningNode;

  before(async () => {
    dir = tempDir('cli-assured');
    node = await startBroker({ shards: 1, dataDir: path(dir, 'data'), mailboxMessages: 10 });
  });
  after(() => node.stop());

  const flowbus = (...args: string[]): Command => new Command(args, node.url);

  it('keeps messages for a group without members, and delivers each once', async () => {
    const early = flowbus('pub', 'page.new', '1', '--assured');
    assert.equal(await early.exit(), 1, early.err);
    assert.match(early.err, /\(NO_MAILBOX\): Create one first with "flowbus sub"/);

    const first = flowbus('sub', 'page.*', '--group', 'ocr', '--count', '1');
    await first.until('subscribed', () => first.err.includes('subscribed'));
    const report = flowbus('pub', 'page.new', '1', '--assured', '--json');
    assert.equal(await report.exit(), 0, report.err);
    const line = { event: 'published', topic: 'page.new', messages: 1, refused: 0, stored: 1 };
    assert.deepEqual(JSON.parse(report.out), line);
    assert.equal(await first.exit(), 0, first.err);
    assert.match(first.out, /^page\.new {2}cli-\S+ {2}1\n$/);

    for (const [text, ...delay] of [['2'], ['3', '--delay', '50ms']]) {
      const later = flowbus('pub', 'page.new', text, '--assured', ...delay);
      assert.equal(await later.exit(), 0, later.err);
    }
    const second = flowbus('sub', 'page.*', '--group', 'ocr', '--count', '2');
    assert.equal(await second.exit(), 0, second.err);
    assert.deepEqual(
      second.lines.map((text) => text.at(-1)),
      ['2', '3'],
    );
  });

  it('keeps messages for an agent that is away', async () => {
    const first = flowbus('sub', '--mailbox', '--agent-id', 'w7', '--count', '1');
    await first.until('subscribed', () => first.err.includes('subscribed'));
    const lines = new Run(['pub', '_agent.w7', '--assured', '--lines'], { FLOWBUS_URL: node.url }, dir);
    lines.child.stdin?.end('a\nb\nc\n');
    assert.equal(await lines.exit(), 0, lines.err);
    assert.equal(await first.exit(), 0, first.err);
    assert.match(first.out, /^_agent\.w7 {2}cli-\S+ {2}a\n$/);
    for (const text of ['b', 'c']) {
      const next = flowbus('sub', '--mailbox', '--agent-id', 'w7', '--count', '1', '--json');
      assert.equal(await next.exit(), 0, next.err);
      assert.deepEqual(
        next.lines.map((line) => (JSON.parse(line) as { data: string }).data),
        [text],
      );
    }
  });

  it('loses no line of its input while a mailbox is full', async () => {
    const first = flowbus('sub', 'line.*', '--group', 'few', '--count', '1');
    await first.until('subscribed', () => first.err.includes('subscribed'));
    const lines = Array.from({ length: 30 }, (_, i) => `${i}`);
    const pub = new Run(['pub', 'line.new', '--assured', '--json'], { FLOWBUS_URL: node.url }, dir);
    pub.child.stdin?.end(lines.join('\n'));
    assert.equal(await first.exit(), 0, first.err);
    await pub.until('notice', () => pub.err.includes('MAILBOX_FULL'));
    const once = flowbus('pub', 'line.new', 'once', '--assured');
    assert.equal(await once.exit(), 1, once.err);
    assert.match(
      once.err,
      /^flowbus: .* \(MAILBOX_FULL\): Pass the payload on standard input, with --whole\. .*\n$/,
    );
    const rest = flowbus('sub', 'line.*', '--group', 'few', '--count', '29');
    assert.equal(await pub.exit(), 0, pub.err);
    assert.equal(JSON.parse(pub.out).stored, lines.length);
    assert.equal(await rest.exit(), 0, rest.err);
    assert.deepEqual(
      [...first.lines, ...rest.lines].map((line) => line.split('  ').at(-1)),
      lines,
    );
  });

  it('tells a publisher of thousands of refusals, and lets it go on', async () => {
    const boss = await join(node.url, 'boss');
    await boss.subscribe('full.*', () => {}, { group: 'nobody', prefetch: 0 });
    const codes = Array.from({ length: 20_000 }, (_, i) =>
      boss.publish('full.x', i, { assured: true, timeout: 50_000 }).then(
        () => 'stored',
        ({ code }) => code as string,
      ),
    );
    const refused = (await Promise.all(codes)).filter((code) => code === 'MAILBOX_FULL');
    assert.ok(refused.length >= codes.length - 20, `${refused.length}`);
    assert.equal(boss.connected, true);
    await closeAgents();
  });

  it('keeps messages for a capability without agents, and sends live ones to a present agent', async () => {
    const nobody = flowbus('pub', '--capability', 'ocr', '1', '--assured');
    assert.equal(await nobody.exit(), 1, nobody.err);
    assert.match(nobody.err, /NO_MAILBOX/);

    const first = flowbus('sub', '--capability', 'ocr', '--count', '1');
    await first.until('subscribed', () => first.err.includes('subscribed'));
    const live = flowbus('pub', '--capability', 'ocr', '1');
    assert.equal(await live.exit(), 0, live.err);
    assert.equal(await first.exit(), 0, first.err);
    assert.match(first.out, /^_agent\.cli-\S+ {2}cli-\S+ {2}1\n$/);

    const stored = flowbus('pub', '--capability', 'ocr', '2', '--assured', '--json');
    assert.equal(await stored.exit(), 0, stored.err);
    assert.equal((JSON.parse(stored.out) as { stored: number }).stored, 1);
    const second = flowbus('sub', '--capability', 'ocr', '--count', '1');
    assert.equal(await second.exit(), 0, second.err);
    assert.match(second.out, /^_capability\.ocr {2}cli-\S+ {2}2\n$/);
  });
});
