/** Real nodes on free ports, and agents that end with the test. */
import assert from 'node:assert/strict';
import { get } from 'node:http';
import { type Agent, type ConnectOptions, connect } from '../../../lib/client/index.js';
import { type BrokerConfig, makeConfig } from '../../../lib/config/index.js';
import { MAX_SHARDS } from '../../../lib/config/keys.js';
import { Placement } from '../../../shards/live/routing/placement.js';
import { type RunningNode, type StartOptions, startNode } from '../../../shards/primary/processes/primary.js';
import { freePort } from '../../support/ports.js';

const agents: Agent[] = [];

const quiet = { debug: () => {}, info: () => {}, warn: () => {}, error: () => {} };

/** Starts a node with two shards that all serve agents, unless `config` says otherwise. The caller must stop it. */
export async function startBroker(
  config: Partial<BrokerConfig> = {},
  options: StartOptions = {},
): Promise<RunningNode> {
  const defaults = { port: 0, shards: 2, minShards: MAX_SHARDS, logLevel: 'silent' } as const;
  // With port 0, node:cluster would give all nodes of this process the same mesh port.
  const mesh = config.meshPort === 0 && { meshPort: await freePort() };
  return startNode(makeConfig({ ...defaults, ...config, ...mesh }), quiet, options);
}

/** An agent that `closeAgents` ends. `open` is the `connect` of an earlier release's SDK. */
export async function join(
  url: string | string[],
  options: ConnectOptions | string = {},
  open = connect,
): Promise<Agent> {
  const agent = await open(url, typeof options === 'string' ? { agentId: options } : options);
  agents.push(agent);
  return agent;
}

export async function closeAgents(): Promise<void> {
  await Promise.all(agents.splice(0).map((agent) => agent.close()));
}

/** An agentId that begins with `name` and is placed on `slot` of a node with `shards` shards. */
export function nameOn(slot: number, name: string, shards = 2): string {
  const placement = Placement.over(shards);
  for (let number = 0; ; number++) {
    if (placement.place(`${name}-${number}`) === slot) return `${name}-${number}`;
  }
}

export interface HttpAnswer {
  status: number;
  body: string;
}

/** Anything with an address to connect to. */
export type Reachable = Pick<RunningNode, 'address'>;

/** GET on a connection of its own. */
export function fetchPage(node: Reachable, path: string): Promise<HttpAnswer> {
  return new Promise((resolve, reject) => {
    const { host, port } = node.address;
    get({ host, port, path, agent: false }, (response) => {
      const chunks: Buffer[] = [];
      response.on('data', (chunk: Buffer) => chunks.push(chunk));
      response.once('end', () =>
        resolve({ status: response.statusCode ?? 0, body: Buffer.concat(chunks).toString() }),
      );
      response.once('error', reject);
    }).once('error', reject);
  });
}

/** The sum over all workers of the samples of one metric whose labels include `labels`. */
export async function metric(node: Reachable, name: string, ...labels: string[]): Promise<number> {
  const { body } = await fetchPage(node, '/metrics');
  let sum = 0;
  for (const line of body.split('\n')) {
    if (!line.startsWith(`${name}{`) || !labels.every((label) => line.includes(label))) continue;
    sum += Number(line.slice(line.lastIndexOf(' ') + 1));
  }
  return sum;
}

/** Lists the processes that must be gone once the node has stopped. */
export function leftoversOf(node: RunningNode): number[] {
  return node.processes().flatMap(({ pid }) => pid ?? []);
}

export function assertGone(pids: readonly number[]): void {
  assert.deepEqual(pids.filter(isAlive), []);
}

export function isAlive(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch {
    return false;
  }
}

export function pidOf(node: RunningNode, slot: number): number {
  const pid = node.processes().find((shard) => shard.slot === slot)?.pid;
  return pid ?? assert.fail(`shard ${slot} has no process`);
}

export function isLive(node: RunningNode, slot: number): boolean {
  return node.processes().some((shard) => shard.slot === slot && shard.live);
}
