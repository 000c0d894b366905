/** Helpers for agents and mailboxes in a simulated cluster. Each test gets a new cluster. */
import { join } from 'node:path';
import { mock } from 'node:test';
import { ACK_SIZE, writeAck } from '../../../../../lib/wire/delivery.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import type { ConsumeSpec } from '../../../../../shards/live/control/consume-spec.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { Placements } from '../../../../../shards/stored/replication/placements.js';
import { endSkipping, skipTime } from '../../../../support/skip-time.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { Cluster, type Node } from '../../cluster.js';
import { publishAssured, Subscriber, spec } from '../../two-shards.js';

/** An agent on a node. */
export interface Agent {
  readonly node: Node;
  readonly slot: number;
  readonly session: Session;
  readonly sink: Subscriber;
}

/** Milliseconds. This is short beside every time limit, so that answers still come in time. */
const SKIP = 20;

let dir = '';
export let cluster: Cluster;

/** Call this in a suite to give each of its tests a cluster. */
export function eachWithCluster(): void {
  beforeEach(() => {
    dir = tempDir('nodes');
    cluster = new Cluster();
  });
  afterEach(() => {
    for (const { shards } of cluster.nodes) for (const { mailboxes } of shards) mailboxes.close();
    endSkipping();
    mock.restoreAll();
  });
}

/** The mailboxes of this test get no placement, as while `replicas` differs between the nodes. */
export function withoutVotes(): void {
  mock.method(Placements.prototype, 'needsNew', () => false);
}

export const settingsOf = (name: string) => ({
  lease: 60_000,
  retryBase: 1,
  retryCap: 1,
  dataDir: join(dir, name),
});

/** The settings of a node whose mailboxes have copies. */
export const copiedSettingsOf = (name: string) => ({ ...settingsOf(name), meshPort: 0, replicas: 2 });

export async function begin(...names: string[]): Promise<Node[]> {
  for (const name of names) await cluster.add(name, 2, settingsOf(name));
  for (const [i, name] of names.entries()) for (const other of names.slice(i + 1)) cluster.link(name, other);
  await cluster.run();
  return cluster.nodes;
}

export function open(node: Node, slot: number, agentId: string): Agent {
  return { node, slot, ...node.agentWith(new Subscriber(), agentId, slot) };
}

export async function answered<T>(question: Promise<T>): Promise<T> {
  let done = false;
  const end = (): void => {
    done = true;
  };
  question.then(end, end);
  while (!done) await cluster.run();
  return question;
}

export function consume(
  { node, slot, session }: Agent,
  group: string,
  pattern: string,
  options: Partial<ConsumeSpec> = {},
): Promise<number> {
  return answered(node.shards[slot].consuming.consume(session, spec(session, group, pattern, options)));
}

/** Creates a group with its home on that node, and returns a topic for it. */
export async function groupOn(
  home: string,
  agent: Agent,
  options: Partial<ConsumeSpec> = {},
): Promise<{ name: string; topic: string; tag: number }> {
  for (let n = 0; ; n++) {
    const tag = await consume(agent, 'g', `work${n}.*`, options);
    const name = `group:g:work${n}.*`;
    if (agent.node.gateway.mailboxes.table.named(name)?.notice.node === home)
      return { name, topic: `work${n}.x`, tag };
  }
}

/** Runs the cluster, with the periodic checks of real processes, until the condition holds. */
export async function runUntil(holds: () => boolean): Promise<void> {
  for (; !holds(); await cluster.run())
    for (const { shards } of cluster.nodes) for (const shard of shards) shard.check(0);
}

/** Like `runUntil`, for a condition that holds only after a time limit. Each round skips some time. */
export async function skipUntil(holds: () => boolean): Promise<void> {
  await runUntil(() => {
    skipTime(SKIP);
    return holds();
  });
}

/** Skips time, and then lets every process make its periodic check. */
export async function checkAfter(ms: number): Promise<void> {
  skipTime(ms);
  for (const { gateway, shards } of cluster.nodes) {
    gateway.check();
    for (const shard of shards) shard.check(0);
  }
  await cluster.run();
}

export async function assured(
  { node, slot, session }: Agent,
  topic: string,
  ...ids: string[]
): Promise<void> {
  for (const id of ids) publishAssured(node.shards[slot], session, topic, id);
  await cluster.run();
}

export async function ack(
  { node, slot, session }: Agent,
  mailbox: number,
  offset: number,
  count = 1,
): Promise<void> {
  const run = new Uint8Array(ACK_SIZE);
  writeAck(run, 0, mailbox, offset, count);
  node.shards[slot].delivery.ack(session, run, 0, run.length);
  await cluster.run();
}

/** Counts the messages in all mailboxes of a node. */
export const held = ({ shards }: Node) =>
  shards.reduce((sum, { mailboxes, exchange }) => {
    mailboxes.check();
    return sum + exchange.counters[C.mailboxMessages];
  }, 0);

export const total = () => cluster.nodes.map(held).reduce((sum, one) => sum + one);

/** Creates a group with its consumer and publisher on `a`, and its home on `b`. */
export async function replicated() {
  const nodes: Node[] = [];
  for (const name of ['a', 'b', 'c']) nodes.push(await cluster.add(name, 2, copiedSettingsOf(name)));
  for (const [x, y] of ['ab', 'ac', 'bc']) cluster.link(x, y);
  await cluster.run();
  const consumer = open(nodes[0], 1, 'consumer');
  const publisher = open(nodes[0], 0, 'p');
  return { nodes, consumer, publisher, ...(await groupOn('b', consumer)) };
}

export const copiesOf = ({ shards }: Node, name: string) =>
  shards.flatMap(({ mailboxes }) =>
    [...mailboxes.relocation.copies.all()].filter(({ record }) => record.name === name),
  );

/** Ends the processes of a node. */
export function end(name: string): void {
  const node = cluster.named(name);
  node.killGateway();
  for (const [slot, { mailboxes }] of node.shards.entries()) {
    node.wires.kill(slot);
    mailboxes.close();
  }
  cluster.nodes.splice(cluster.nodes.indexOf(node), 1);
}

/** Ends a node and tells the other nodes. */
export async function kill(name: string, state: 'dead' | 'left' = 'dead'): Promise<void> {
  end(name);
  await cluster.run();
  cluster.tellState(name, state);
  await cluster.run();
}

/** Starts a node, and links it with the running ones. */
export async function add(name: string, settings: object = copiedSettingsOf(name)): Promise<Node> {
  const others = [...cluster.nodes];
  const node = await cluster.add(name, 1, settings);
  for (const other of others) cluster.link(name, other.name);
  await cluster.run();
  return node;
}

/** Cuts each of `some` off from each of `others`, with the states that the mesh would report. */
export async function part(some: string, others: string): Promise<void> {
  for (const state of ['suspect', 'dead'] as const)
    for (const one of some)
      for (const other of others) {
        cluster.named(one).gateway.onNode(other, state);
        cluster.named(other).gateway.onNode(one, state);
        cluster.named(one).states.set(other, state);
        cluster.named(other).states.set(one, state);
        if (state === 'dead') cluster.cut(one, other);
      }
  await cluster.run();
}

export async function link(one: string, other: string): Promise<void> {
  cluster.named(one).states.delete(other);
  cluster.named(other).states.delete(one);
  cluster.link(one, other);
  await cluster.run();
}
