/** Mailboxes with a placement, in a cluster whose links the test cuts. */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { mock } from 'node:test';
import type { TaskCall } from '../../../../../lib/wire/calls/tasks.js';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { topicOfTarget } from '../../../../../lib/wire/task.js';
import { utf8 } from '../../../../../lib/wire/text.js';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import { membersOf, nodeOf } from '../../../../../shards/live/control/placement.js';
import { SubscriptionBarrier } from '../../../../../shards/live/routing/subscription-barrier.js';
import { Placements } from '../../../../../shards/stored/replication/placements.js';
import { answerOf } from '../../../../../shards/tasks/forward.js';
import {
  ack,
  add,
  answered,
  assured,
  checkAfter,
  cluster,
  consume,
  copiedSettingsOf,
  copiesOf,
  eachWithCluster,
  end,
  held,
  kill,
  link,
  open,
  part,
  settingsOf,
  total,
} from './mailbox-cluster.js';

const HOUR = 3_601_000;
const OCR = 'capability:ocr';
const GROUP = 'group:g:job.0';
let serial = 0;

const agentOn = (node: string) => open(cluster.named(node), 0, `agent-${++serial}`);
const membershipOf = (node: string) => cluster.named(node).gateway.mailboxes.membership!;
const placementOn = (node: string, name = GROUP) =>
  cluster.named(node).shards[0].table.named(name)?.notice.placement;
/** The nodes of the home, the copy and the witness. */
const membersOn = (node: string, name = GROUP) => membersOf(placementOn(node, name)!).map(nodeOf);
const declareLost = (on: string, nodes: string, isDryRun = false) =>
  atOnce(membershipOf(on).declareLost([...nodes], isDryRun));

async function pass(seconds: number): Promise<void> {
  for (let i = 0; i < 2 * seconds; i++) await checkAfter(500);
}

/** Starts nodes with groups, each of which holds one message and has no consumer. Returns the members of the first. */
async function begin(names: string, groups = 1): Promise<string[]> {
  for (const name of names) await add(name);
  const agent = agentOn(names[0]);
  for (let n = 0; n < groups; n++) {
    agent.node.shards[0].consuming.leave(agent.session, await consume(agent, 'g', `job.${n}`));
    await assured(agent, `job.${n}`, 'first');
  }
  await pass(2);
  return membersOn(names[0]);
}

async function takes(node: string, group = 0): Promise<boolean> {
  const agent = agentOn(node);
  await assured(agent, `job.${group}`, 'next');
  return agent.sink.stored[0] === 'next=1';
}

/** A home of 0.5.0 has taken its first placement without a majority. */
function withoutFounding(): void {
  mock.method(Placements.prototype, 'askForFirst', (_: unknown, __: unknown, onConfirmed: () => void) =>
    onConfirmed(),
  );
}

async function heal(some: string, others: string): Promise<void> {
  for (const one of some) for (const other of others) await link(one, other);
  await pass(7);
}

async function waitingOn(node: string): Promise<string> {
  const nodes = await answered(cluster.named(node).shards[0].cluster.nodes());
  return nodes
    .flatMap((one) => (one.waiting ? one.node : []))
    .sort()
    .join('');
}

/** The nodes that a list of tasks reports as missing. Without one, a search by id ends in UNKNOWN_TASK. */
async function missingOn(node: string): Promise<string[]> {
  const query = { op: 'task-list', filter: {}, cursor: null, limit: 1, room: 65_536, owner: null } as const;
  const answer = await answered(cluster.named(node).shards[0].queries.all(query));
  return answer.op === 'task-list' ? [...answer.page.missing] : assert.fail(answer.op);
}

const serveOn = (node: string) =>
  consume(agentOn(node), 'ocr', topicOfTarget(OCR), { kind: 'capability', prefetch: 0 });

const ask = (id: string): TaskCall => ({
  call: 'ask',
  to: OCR,
  id,
  body: { encoding: Encoding.text, data: utf8('x') },
  lane: 2,
});

const read = (task: string): TaskCall => ({ call: 'read', task, after: 0 });

/** Resolves with the task's record, or with the code of the error as its state. */
async function call(node: string, what: TaskCall, seconds = 5): Promise<{ state: string; address: string }> {
  const { taskRouter, exchange } = cluster.named(node).shards[0];
  exchange.tick();
  const query = { mailbox: OCR, caller: { name: 'boss' }, call: what, room: 65_536 };
  const outcome = answerOf(taskRouter.call.bind(taskRouter), query).then(
    ({ task }) => task,
    ({ code }) => ({ state: code, address: '' }),
  );
  await cluster.run();
  await pass(seconds);
  return outcome;
}

describe('a mailbox with a witness (long)', () => {
  eachWithCluster();

  for (const small of ['ab', 'ce'])
    it(`goes on where two of its three nodes are, when ${small} is cut off from the rest of five`, async () => {
      const GROUPS = 24;
      await begin('abcde', GROUPS);
      const large = [...'abcde'].filter((node) => !small.includes(node)).join('');
      const isSmall = Array.from(
        { length: GROUPS },
        (_, n) => membersOn('a', `group:g:job.${n}`).filter((node) => small.includes(node)).length === 2,
      );
      await part(small, large);
      await pass(4);
      for (let n = 0; n < GROUPS; n++)
        assert.deepEqual([await takes(small[0], n), await takes(large[0], n)], [isSmall[n], !isSmall[n]]);
      await heal(small, large);
      assert.equal(total(), 2 * GROUPS);
      for (let n = 0; n < GROUPS; n++)
        assert.equal(cluster.nodes.flatMap((node) => copiesOf(node, `group:g:job.${n}`)).length, 1);
    });

  it('hands out no job from a home that is cut off, and none again when that returns', async () => {
    const [home, copy, witness] = await begin('abc');
    await part(home, copy + witness);
    await pass(4);
    assert.deepEqual((await missingOn(home)).sort(), [copy, witness].sort());
    const [near, far] = [agentOn(copy), agentOn(home)];
    await ack(near, await consume(near, 'g', 'job.0'), near.sink.got[0].offset);
    await consume(far, 'g', 'job.0');
    await heal(home, witness + copy);
    assert.deepEqual([near.sink.texts, far.sink.texts, total()], [['first'], [], 0]);
  });

  it('acks nothing at a home whose copy has become the home unnoticed', async () => {
    const [home, copy, witness] = await begin('abc');
    const shard = cluster.named(copy).shards[0];
    const { reach } = membershipOf(copy);
    for (const other of [copy, witness]) cluster.way(other, home).stuck = true;
    const without = (members: readonly string[]) => members.filter((member) => nodeOf(member) !== home);
    shard.mailboxes.relocation.heard({
      t: 'reach',
      reach: { ...reach, present: without(reach.present), hosts: without(reach.hosts) },
    });
    while (membersOn(copy)[0] !== copy) await pass(1);
    await takes(home);
    assert.equal(held(cluster.named(copy)), 1);
  });

  it('shows no outdated task at a home that has not noticed the cut, and calls no new one unknown', async () => {
    await begin('abc');
    await serveOn('a');
    const [home, copy, witness] = membersOn('a', OCR);
    const old = await call(home, ask('old'));
    for (const other of [copy, witness]) {
      cluster.way(home, other).stuck = cluster.way(other, home).stuck = true;
      cluster.named(other).gateway.onConnectionLost(cluster.way(other, home), []);
      cluster.named(other).gateway.onNode(home, 'dead');
    }
    await pass(1);
    assert.equal(
      (await call(copy, { call: 'step', task: old.address, kind: 'cancelled' })).state,
      'cancelled',
    );
    const young = await call(copy, ask('young'));
    for (const { address } of [old, young])
      assert.equal((await call(home, read(address))).state, 'MAILBOX_UNAVAILABLE');
    assert.equal((await call(home, ask('old'))).state, 'MAILBOX_UNAVAILABLE');
  });

  it('answers nothing about links, schedules and removals at a home that has not noticed the cut', async () => {
    await begin('abc');
    await serveOn('a');
    const [home, ...others] = membersOn('a', OCR);
    for (const other of others) cluster.way(home, other).stuck = cluster.way(other, home).stuck = true;
    const { queries, table } = cluster.named(home).shards[0];
    const answers = (
      [
        { op: 'share', mailbox: OCR, request: { action: 'open', hash: 'unknown' } },
        { op: 'schedule', mailbox: OCR, owner: 'boss', name: 'none', change: { action: 'remove' } },
        { op: 'task-delete', mailbox: OCR, tasks: [] },
        { op: 'remove', mailbox: OCR, force: true },
      ] as const
    ).map((query) => queries.home(table.named(OCR)!, query));
    await pass(6);
    for (const answer of await Promise.all(answers))
      assert.match(JSON.stringify(answer), /neither its copy nor its witness/);
  });

  it('calls no task unknown whose mailbox becomes known during the read', async () => {
    await begin('abc');
    await part('a', 'bc');
    await serveOn('b');
    const { address } = await call('b', ask('new'));
    const [home, copy] = membersOn('b', OCR);
    await heal('a', copy);
    // The last link returns between the shard's look at its table and the gateway's list of nodes.
    const view = cluster.named('a').shards[0].cluster;
    const nodes = view.nodes.bind(view);
    mock.method(view, 'nodes', () => link('a', home).then(() => answered(nodes())), { times: 1 });
    mock.method(SubscriptionBarrier.prototype, 'everywhere', async () => {}, { times: 1 });
    assert.equal((await call('a', read(address), 0)).state, 'MAILBOX_UNAVAILABLE');
    assert.equal((await call('a', read(address))).state, 'waiting');
  });

  it('calls no task unknown while a node that seems alive may have another home of its mailbox', async () => {
    await begin('abcd');
    await serveOn('a');
    const members = membersOn('a', OCR);
    const [home] = members;
    const unknown = read(`${'0'.repeat(20)}@${OCR}`);
    assert.equal((await call(home, unknown)).state, 'UNKNOWN_TASK');
    cluster.way([...'abcd'].find((node) => !members.includes(node))!, home).stuck = true;
    assert.equal((await call(home, unknown, 6)).state, 'MAILBOX_UNAVAILABLE');
  });

  it('calls no task unknown whose mailbox finishes a merge during the read', async () => {
    withoutFounding();
    for (const name of 'abcd') await add(name);
    await part('ab', 'cd');
    await serveOn('a');
    await pass(1);
    await serveOn('c');
    const { address } = await call('c', ask('new'));
    const [older] = membersOn('a', OCR);
    // The older home lacks the task, and its answer waits for a majority until the merge is over.
    const home = cluster.named(older).shards[0].table.named(OCR)!.home!;
    const confirm = home.confirm.bind(home);
    const withheld = mock.method(home, 'confirm', () => {}, { times: 1 });
    const reading = call(older, read(address), 0);
    await heal('ab', 'cd');
    confirm(withheld.mock.calls[0].arguments[0]!);
    assert.equal((await answered(reading)).state, 'MAILBOX_UNAVAILABLE');
    assert.equal((await call(older, read(address))).state, 'waiting');
  });

  it('does not come back from an outdated copy, although the voters have restarted', async () => {
    const [home, copy, witness] = await begin('abc');
    await kill(copy);
    await pass(2);
    assert.ok(await takes(home));
    for (const node of [home, witness]) end(node);
    for (const node of [copy, witness]) {
      rmSync(join(settingsOf(node).dataDir, 'mailboxes'));
      await add(node);
    }
    await pass(10);
    assert.deepEqual([membersOn(copy)[0], total()], [witness, 2]);
  });

  it('gets a new witness when its own is lost, and then survives the loss of its home', async () => {
    const [home, copy, witness] = await begin('abcd');
    for (const node of [witness, home]) {
      await kill(node);
      await pass(2);
    }
    assert.deepEqual([await takes(copy), total()], [true, 2]);
  });

  it('waits for its witness, if its home returns with an empty disk', async () => {
    const [home, copy, witness] = await begin('abc');
    for (const node of [witness, home]) await kill(node);
    rmSync(settingsOf(home).dataDir, { recursive: true });
    await add(home);
    await pass(12);
    await assert.rejects(consume(agentOn(home), 'g', 'job.0'), { code: 'MAILBOX_UNAVAILABLE' });
    assert.equal(await waitingOn(copy), [home, witness].sort().join(''));
    assert.ok((await missingOn(copy)).includes(home));
    await add(witness);
    await pass(3);
    assert.deepEqual([await takes(home), total(), await waitingOn(copy)], [true, 2, '']);
  });

  it('merges with one that nodes of 0.5.0 have created on the other side of a partition', async () => {
    withoutFounding();
    for (const name of 'abcd') await add(name);
    await part('ab', 'cd');
    for (const node of 'ac') {
      await consume(agentOn(node), 'g', 'job.0', { prefetch: 0 });
      assert.ok(await takes(node));
      await pass(1);
    }
    const { id } = placementOn('a')!;
    await heal('ab', 'cd');
    assert.deepEqual([placementOn('c')!.id, held(cluster.named(membersOn('c')[0])), total()], [id, 2, 2]);
  });

  it('gets its placement once every node votes', async () => {
    await add('old', settingsOf('old'));
    for (const name of 'abc') await add(name);
    let n = -1;
    const home = () => cluster.named('a').shards[0].table.named(`group:g:job.${n}`)!.notice;
    do await consume(agentOn('a'), 'g', `job.${++n}`);
    while (home().node === 'old');
    await kill('old', 'left');
    await pass(2);
    assert.equal(home().placement, undefined);
    await add('old');
    await pass(2);
    assert.equal(membersOf(home().placement!).length, 3);
  });

  it('goes on alone after all nodes have restarted with replicas 1', async () => {
    await begin('abc');
    for (const name of 'abc') end(name);
    for (const name of 'abc') await add(name, settingsOf(name));
    await pass(1);
    assert.deepEqual(
      [await takes('a'), total(), cluster.nodes.flatMap((node) => copiesOf(node, GROUP)).length],
      [true, 2, 0],
    );
  });

  it('keeps what its home has acked during a time with replicas 1', async () => {
    const [home, copy] = await begin('abc');
    await kill(home);
    await cluster.add(home, 1, settingsOf(home));
    await cluster.run();
    assert.ok(await takes(home));
    end(home);
    await add(home);
    await pass(3);
    assert.equal(held(cluster.named(copy)), 2);
  });

  it('goes on after all nodes have got other names', async () => {
    await begin('abc', 6);
    for (const name of 'abc') end(name);
    for (const [old, name] of ['ax', 'b0', 'cz']) await add(name, copiedSettingsOf(old));
    await pass(12);
    for (let n = 0; n < 6; n++) assert.ok(await takes('x', n));
    assert.equal(total(), 12);
  });

  it('takes over although its new copy exceeds the limit of the journal', async () => {
    const [home, copy, witness] = await begin('abc');
    await assured(agentOn(home), 'job.0', ...Array.from({ length: 600 }, (_, i) => `${i}`));
    const { liveBytes } = cluster.named(home).shards[0].mailboxes;
    await kill(witness);
    await cluster.add(witness, 1, copiedSettingsOf(witness), 0, Math.floor(0.7 * liveBytes));
    await heal(witness, home + copy);
    await kill(home);
    assert.deepEqual([membersOn(copy)[0], total()], [copy, 601]);
  });

  it('stays known for hours while a full disk holds up its takeover', async () => {
    const [home, copy, witness] = await begin('abc');
    cluster.named(witness).isFull = true;
    await kill(home);
    for (const time of [HOUR, HOUR]) await checkAfter(time);
    assert.deepEqual([membersOn(copy)[0], membersOn(witness)[0]], [home, home]);
    cluster.named(witness).isFull = false;
    await pass(3);
    assert.ok(await takes(copy));
  });

  it('stays removed when its former home returns', async () => {
    const [home, copy] = await begin('abc');
    await kill(home, 'left');
    await pass(2);
    const { table, mailboxes } = cluster.named(copy).shards[0];
    mailboxes.relocation.shut(table.named(GROUP)!.home!, 'a test removes it');
    await pass(2);
    await add(home);
    await pass(6);
    assert.deepEqual([placementOn(home), placementOn(copy), total()], [undefined, undefined, 0]);
  });

  it('is not blocked by the former home of a removed mailbox of its name', async () => {
    const [home, copy] = await begin('abc');
    await kill(home, 'left');
    await pass(2);
    const { table, mailboxes } = cluster.named(copy).shards[0];
    mailboxes.relocation.shut(table.named(GROUP)!.home!, 'a test removes it');
    await pass(2);
    await consume(agentOn(copy), 'g', 'job.0', { prefetch: 0 });
    await add(home);
    await pass(3);
    assert.deepEqual(
      [await takes(home), total(), cluster.nodes.flatMap((node) => copiesOf(node, GROUP)).length],
      [true, 1, 1],
    );
  });

  describe('on two nodes', () => {
    it('waits for the other node, even if that has said goodbye and a third one joins', async () => {
      const [home, copy] = await begin('ab');
      await kill(home, 'left');
      await add('c');
      await pass(7);
      assert.deepEqual([await takes(copy), await waitingOn('c')], [false, home]);
      await add(home);
      await pass(3);
      assert.ok(await takes(copy));
    });

    it('gets a witness when a third node joins', async () => {
      const [home, copy] = await begin('ab');
      await add('c');
      await pass(1);
      await kill(home);
      assert.deepEqual([await takes(copy), total()], [true, 2]);
    });
  });

  describe('whose nodes are lost', () => {
    for (const [role, title] of ['home', 'copy', 'witness'].entries())
      it(`waits for days at its ${title}, until an operator declares the others lost`, async () => {
        const members = await begin('abc');
        const [survivor] = members.splice(role, 1);
        const lost = members.sort().join('');
        await part(survivor, lost);
        for (const node of lost) end(node);
        for (const time of [HOUR, 48 * HOUR]) await checkAfter(time);
        await add('d');
        await pass(7);
        const [none, one] = [
          { count: 0, names: [] },
          { count: 1, names: [GROUP] },
        ];
        const [resumed, emptied] = title === 'witness' ? [none, one] : [one, none];
        assert.deepEqual(declareLost('d', lost, true), { nodes: [...lost], resumed, emptied, waiting: none });
        await pass(2);
        assert.equal(await waitingOn('d'), lost);
        declareLost('d', lost);
        await pass(3);
        await consume(agentOn('d'), 'g', 'job.0', { prefetch: 0 });
        assert.deepEqual(
          [await takes('d'), total(), await waitingOn(survivor)],
          [true, 1 + resumed.count, ''],
        );
      });

    it('refuses to declare a live or an unknown node lost', async () => {
      await begin('abc');
      assert.match(`${declareLost('a', 'b')}`, /is alive/);
      assert.match(`${declareLost('a', 'x')}`, /No node named x/);
    });

    it('ignores lost nodes that return with a majority of their own, until they are erased', async () => {
      const [home, copy, witness] = await begin('abc');
      await part(home, copy + witness);
      declareLost(home, copy + witness);
      await cluster.add('d', 1, copiedSettingsOf('d'));
      await heal('d', home);
      assert.ok(await takes(home));
      // Each restart raises their epoch.
      for (let i = 0; i < 3; i++) {
        cluster.named(copy).killShard(0);
        await cluster.named(copy).restartShard(0);
        await pass(2);
      }
      await heal(`${home}d`, copy + witness);
      assert.deepEqual([await takes('d'), held(cluster.named(home))], [true, 3]);
      assert.match(membershipOf(copy).reach.trouble!, /declared lost/);
      const listed = async (node: string) =>
        (await answered(cluster.named(node).shards[0].cluster.nodes())).map((one) => one.node);
      assert.deepEqual([await listed(home), await listed(copy)], [[home, 'd'], [copy]]);
      await kill(copy);
      await kill(witness);
      rmSync(settingsOf(copy).dataDir, { recursive: true });
      await add(copy);
      assert.ok((await listed(home)).includes(copy) && (await takes(copy)));
    });
  });
});

describe('a node with replicas 2', () => {
  eachWithCluster();
  const troubled = () =>
    cluster.nodes.flatMap(({ name }) => (membershipOf(name).reach.trouble ? name : [])).join('');

  it('reports trouble while it is alone', async () => {
    await begin('abc');
    await part('b', 'ac');
    assert.equal(troubled(), 'b');
    await heal('b', 'ac');
    assert.equal(troubled(), '');
  });

  it('tells a new link that its trouble has ended, although it began and ended between two checks', async () => {
    for (const name of 'ab') await add(name);
    await pass(6);
    await part('a', 'b');
    assert.equal(troubled(), 'ab');
    await heal('a', 'b');
    for (const { gateway } of cluster.nodes)
      for (const name of 'ab') assert.equal(gateway.mailboxes.statusOf(name)!.trouble, undefined);
  });

  for (const [nodes, links, yielding] of [
    ['abc', ['ab'], 'b'],
    ['abcde', ['bd'], 'd'],
    ['abcde', ['ab', 'ac'], 'a'],
    ['abcd', ['ab', 'cd'], 'bd'],
  ] as const)
    it(`gives way at ${yielding} if ${nodes} lack the links ${links}, and the others serve every mailbox`, async () => {
      const GROUPS = 16;
      await begin(nodes, GROUPS);
      for (const [one, other] of links) cluster.cut(one, other);
      await pass(15);
      assert.equal(troubled(), yielding);
      const ready = [...nodes].filter((node) => !yielding.includes(node));
      for (const node of ready)
        for (let n = 0; n < GROUPS; n++) assert.ok(await takes(node, n), `job.${n} at ${node}`);
      const [one, other] = links[0];
      const rows = await answered(cluster.named(ready.at(-1)!).shards[0].cluster.nodes());
      assert.ok(rows.find(({ node }) => node === one)!.unreachable!.includes(other));
      for (const [one, other] of links) await heal(one, other);
      assert.deepEqual([troubled(), total()], ['', GROUPS * (1 + ready.length)]);
    });
});
