import assert from 'node:assert/strict';
import type { ClusterNode } from '../../../../../lib/mesh.js';
import { joinObstacles } from '../../../../../shards/base/telemetry/obstacles.js';
import { ClusterView } from '../../../../../shards/serving/admin/cluster-view.js';
import { Verdict } from '../../../../../shards/serving/admin/verdict.js';
import type { MailboxRef } from '../../../../../shards/stored/mailboxes/mailbox-ref.js';
import { aloneShard } from '../../fake-client.js';

describe('the verdict of a node', () => {
  const { context } = aloneShard();
  const full = (code: string, ...names: string[]) => ({ code, mailboxes: { count: names.length, names } });

  it('shows an admin of some topics only why work is refused, and only its own mailboxes', async () => {
    const named = (name: string) => ({ notice: { pattern: name.split(':')[2] } }) as MailboxRef;
    const facts: Partial<ClusterNode> = {
      slowFlush: 2000,
      obstacles: [
        { code: 'memory-short' },
        full('mailbox-full', 'group:g:payroll', 'group:g:shop'),
        full('letters-fill-mailbox', 'group:h:payroll'),
      ],
    };
    const verdict = new Verdict({ ...context, table: { named, inSlot: context.table.inSlot } }, () => facts);
    assert.equal((await verdict.read()).findings.length, 4);
    const page = await verdict.readWithin({ agentId: 'me', lists: [['shop']] });
    assert.deepEqual(
      page.findings.map(({ event }) => event),
      ['memory-short', 'mailbox-full'],
    );
    assert.doesNotMatch(JSON.stringify(page), /payroll/);
  });

  it('names a mesh engine that does not answer, beside what the shards know', async () => {
    const cluster = new ClusterView(context.exchange, context.exchange.settings.shards);
    const verdict = new Verdict({ ...context, cluster }, () => ({ sick: 'its disk is full' }));
    const { findings } = await verdict.read();
    assert.match(findings.map(({ message }) => message).join(), /disk is full.*mesh worker does not start/);
  });

  it('joins the obstacles of its shards', () => {
    const short = { code: 'memory-short' };
    assert.deepEqual(
      joinObstacles([short, full('mailbox-full', 'a', 'b'), short, full('mailbox-full', 'c', 'd')]),
      [short, { code: 'mailbox-full', mailboxes: { count: 4, names: ['a', 'b', 'c'] } }],
    );
  });
});
