/** The links and the directories of three nodes, in virtual time. With `replicas: 2`, a suspicion starts a failover. */
import assert from 'node:assert/strict';
import { decodeMessage, encodeMessage } from '../../../discovery/directory/codec.js';
import type { MeshMessage } from '../../../discovery/directory/message.js';
import { DirectoryReplica } from '../../../discovery/directory/replica.js';
import type { Conversation } from '../../../discovery/link/conversation.js';
import { MeshLinks } from '../../../discovery/link/links.js';
import { MESH_TIMING, type MeshTiming, replicatedTiming } from '../../../discovery/options.js';
import { makeConfig } from '../../../lib/config/index.js';

const { failoverAfter } = makeConfig({});
const STEP = 10;
const TICK = 250;
const ignore = (): void => {};
let now = 0;

class Node {
  readonly name: string;
  readonly links: MeshLinks;
  readonly conversations = new Map<string, Conversation>();
  readonly inbox: { from: string; at: number; bytes: Uint8Array }[] = [];
  /** The time of each event, such as `b suspect`. */
  readonly alarms = new Map<string, number>();
  stalledUntil = 0;
  readonly #replica: DirectoryReplica;
  #tickAt = 0;

  constructor(name: string, timing: MeshTiming) {
    this.name = name;
    const send = (node: string, message: MeshMessage) =>
      this.links.sendDirectory(node, encodeMessage(message));
    const neighbours = () => Array.from(this.links.attached(), ({ node }) => node);
    const listener = {
      ...{
        onConnection: ignore,
        onRoom: ignore,
        onBatch: ignore,
        onRecord: ignore,
        onNode: ignore,
        onOwing: ignore,
      },
      ...{
        onAttached: ignore,
        onDetached: ignore,
        onReplaced: ignore,
        onRefused: ignore,
        onIncarnation: ignore,
      },
      onConnectionLost: ({ node }: { node: string }) => this.alarms.set(`${node} unlinked`, now),
      onState: (node: string, state: string) => state !== 'alive' && this.alarms.set(`${node} ${state}`, now),
      onDirectory: (node: string, bytes: Uint8Array) =>
        this.#replica.receive(node, decodeMessage(bytes), now),
    };
    const gossip = (message: MeshMessage) => neighbours().map((node) => send(node, message));
    this.links = new MeshLinks(
      name,
      listener,
      listener,
      timing.links,
      () => now,
      () => 1,
    );
    this.#replica = new DirectoryReplica(
      name,
      1,
      { gossip, send, neighbours },
      listener,
      now,
      timing.replica,
      () => 0,
    );
  }

  /** As in a real process, the timer runs before the input is read. */
  step(): void {
    if (now < this.stalledUntil) return;
    if (now >= this.#tickAt) {
      this.#tickAt = now + TICK;
      for (const { node, heardAt } of this.links.attached()) this.#replica.heard(node, heardAt);
      this.#replica.tick(now);
      this.links.tick();
    }
    while (this.inbox[0]?.at <= now) {
      const { from, bytes } = this.inbox.shift()!;
      this.conversations.get(from)?.read(bytes);
    }
  }
}

describe('the detection of a lost node', () => {
  let nodes: Node[];
  const alarms = () => nodes.flatMap((node) => [...node.alarms.keys()]);

  function pass(ms: number): void {
    for (const end = now + ms; now < end; now += STEP) for (const node of nodes) node.step();
  }

  /** `b` is heard only once a second unless it is asked. */
  function begin(latency: number, setting = failoverAfter): Node[] {
    now = 0;
    nodes = [...'abc'].map((name) => new Node(name, name === 'b' ? MESH_TIMING : replicatedTiming(setting)));
    for (const { name, links, conversations } of nodes)
      for (const to of nodes.filter((other) => other.name !== name)) {
        const write = (bytes: Uint8Array) =>
          to.inbox.push({ from: name, at: now + latency, bytes: Buffer.from(bytes) });
        conversations.set(
          to.name,
          links.converse({ peer: to.name, isFull: false, write, end: ignore, abort: ignore }),
        );
      }
    pass(3020);
    return nodes;
  }

  for (const [setting, dead] of [
    [2000, 8000],
    [failoverAfter, 8000],
    [20_000, 25_500],
  ])
    it(`suspects a node after a failoverAfter of ${setting} ms, and keeps it and its link for ${dead} ms`, () => {
      const [a, b] = begin(0, setting);
      const began = now;
      b.stalledUntil = Number.POSITIVE_INFINITY;
      pass(27_000);
      const timeOf = (event: string): number => a.alarms.get(`b ${event}`)! - began;
      assert.ok(Math.abs(timeOf('suspect') - setting) <= TICK, `suspect after ${timeOf('suspect')}`);
      assert.ok(Math.abs(timeOf('dead') - dead) <= TICK, `dead after ${timeOf('dead')}`);
      assert.ok(timeOf('unlinked') >= dead);
    });

  it('leaves time for a vote within 3 s by default', () => assert.ok(failoverAfter + TICK < 3000));

  it('suspects nobody for a stall of 1.5 s behind links of 100 ms, whenever it begins', () => {
    for (let phase = 0; phase < 2000; phase += 50) {
      const [, b] = begin(100);
      pass(phase);
      b.stalledUntil = now + 1500;
      pass(4000);
      assert.deepEqual(alarms(), [], `at ${phase} ms`);
    }
  });

  it('suspects nobody while each node gets the processor only about once a second', () => {
    begin(100);
    while (now < 60_000) {
      pass(STEP);
      for (const [i, node] of nodes.entries())
        if (node.stalledUntil < now) node.stalledUntil = now + 700 + 310 * i;
    }
    assert.deepEqual(alarms(), []);
  });

  it('does not take its own stall for the silence of others', () => {
    const [a] = begin(100);
    a.stalledUntil = now + 20_000;
    pass(21_000);
    assert.deepEqual([...a.alarms.keys()], []);
  });

  it('does not suspect a node that a third one still hears', () => {
    const [a, b] = begin(100);
    a.conversations.delete('b');
    b.conversations.delete('a');
    pass(8000);
    assert.deepEqual(alarms(), []);
  });
});
