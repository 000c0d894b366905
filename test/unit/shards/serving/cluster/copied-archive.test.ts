/** Counts what the archive sends to the node of a copy. If that takes many round trips, the standby gets a backlog. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { mock } from 'node:test';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { nodeOf } from '../../../../../shards/live/control/placement.js';
import { mailboxNamed } from '../../../../../shards/stored/archive/lookups.js';
import {
  answered,
  cluster,
  copiedSettingsOf,
  copiesOf,
  eachWithCluster,
  kill,
  open,
  runUntil,
  skipUntil,
} from './mailbox-cluster.js';
import { call, MAILBOX, openArchive, step, work } from './task-calls.js';

const TASKS = 100;

/** Finishes tasks with 2 kB each way, and resolves once both keepers have archived them. */
async function archiveTasks({ isCopyVerified = true } = {}) {
  // With more shards, the one that gets a query is seldom the one that has the copy.
  for (const name of 'abc') await cluster.add(name, 4, copiedSettingsOf(name), 0, 10_000_000);
  const { nodes } = cluster;
  for (const [one, other] of ['ab', 'ac', 'bc']) cluster.link(one, other);
  nodes.forEach(openArchive);
  await cluster.run();
  await work(open(nodes[0], 0, 'ann'), { prefetch: TASKS });
  const shard = nodes.flatMap(({ shards }) => shards).find(({ table }) => table.named(MAILBOX)?.home)!;
  const home = shard.table.named(MAILBOX)!.home!;
  await runUntil(() => home.replica?.isWhole === true && home.notice.placement?.witness != null);
  const keeper = cluster.named(nodeOf(home.notice.placement!.copy));
  copiesOf(keeper, MAILBOX)[0].isVerified = isCopyVerified;
  const queries = mock.method(shard.queries, 'one');
  const submit = async (_: unknown, n: number) => {
    const [input, body] = [0, 1].map(() => ({
      encoding: Encoding.text,
      data: Buffer.from(randomBytes(1000).toString('hex')),
    }));
    const { task } = await call(nodes[0], 'boss', {
      call: 'ask',
      to: MAILBOX,
      id: `t${n}`,
      body: input,
      lane: 2,
    });
    return { task: task.address, body };
  };
  const tasks = await answered(Promise.all(Array.from({ length: TASKS }, submit)));
  for (const [seq, kind] of [
    [1, 'begin'],
    [2, 'done'],
  ] as const)
    await answered(
      Promise.all(
        tasks.map(({ task, body }) =>
          step(nodes[0], 'ann', { task, kind, run: 'r', seq, ...(kind === 'done' && { body }) }),
        ),
      ),
    );
  await skipUntil(() => home.mailbox.messages === 0);
  const [{ archive }] = keeper.shards;
  archive.findFile();
  assert.equal(archive.read(mailboxNamed, MAILBOX)?.tasks, TASKS);
  const sent = queries.mock.calls.flatMap(({ arguments: [, query] }) => ('data' in query ? query : []));
  return { home, keeper, tasks, sent };
}

describe('finished tasks on their way to the archive of the copy', () => {
  eachWithCluster();

  it('take one query, which lacks their payloads, and have their results after a takeover', async () => {
    const { home, keeper, tasks, sent } = await archiveTasks();
    assert.deepEqual(
      sent.map(({ op }) => op),
      ['archive-references'],
    );
    assert.ok(sent[0].data.length < 200 * TASKS, `${sent[0].data.length} bytes`);

    await kill(home.notice.node, 'left');
    await skipUntil(() => keeper.shards.some(({ table }) => table.named(MAILBOX)?.home?.role.takesWrites));
    const { task, body } = tasks.at(-1)!;
    const answer = await answered(call(keeper, 'boss', { call: 'read', task, after: 0 }));
    assert.ok(body.data.equals(answer.steps.at(-1)!.data));
  });

  it('travel whole if the copy may be damaged', async () => {
    const { sent } = await archiveTasks({ isCopyVerified: false });
    assert.ok(sent.reduce((sum, { data }) => sum + data.length, 0) > 4000 * TASKS);
  });
});
