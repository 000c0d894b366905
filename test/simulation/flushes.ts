/** Counts the flushes that a call waits for in a row. Each takes so long that all other delays vanish beside it. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { connect } from '../../lib/client/index.js';
import { inWorld } from './globals.js';
import { SimulatedMesh } from './mesh.js';
import { SimulatedNode } from './node.js';
import { DATA_PREFIX } from './open-files.js';
import { Network } from './sockets.js';
import { World } from './world.js';

const FLUSH = 400;
/** By then (ms) the flushes of the previous call are over. */
const REST = 5000;
const ROUNDS = 8;
const LINKS = { capacity: 1 << 22, slowShare: 0, slowest: 1, readsAll: true };

/** The most flushes in a row, for each kind of call. */
async function count(world: World, nodes: readonly SimulatedNode[]): Promise<Record<string, number>> {
  const most = { task: 0, checkpoint: 0, job: 0, request: 0 };
  const time = async (kind: keyof typeof most, call: () => Promise<unknown>): Promise<void> => {
    const began = world.now;
    await call();
    most[kind] = Math.max(most[kind], Math.round((world.now - began) / FLUSH));
  };
  await Promise.all(nodes.map((node) => node.start()));
  const asker = await connect(`ws://127.0.0.1:${nodes[0].port}`, { agentId: 'asker' });
  const worker = await connect(`ws://127.0.0.1:${nodes.at(-1)!.port}`, { agentId: 'worker' });
  await worker.work('plain', () => 'done');
  await worker.work('steps', (task) => time('checkpoint', () => task.step('one', () => 1)), {
    durable: true,
  });
  await worker.subscribe('jobs', () => {}, { group: 'g' });
  worker.on('message', () => 'here');
  for (const node of nodes) node.flushTime = [FLUSH, FLUSH];
  const run = async (capability: string): Promise<unknown> => (await asker.task({ capability }, '')).result();
  for (let round = 0; round < ROUNDS; round++) {
    await world.sleep(REST);
    await time('task', () => run('plain'));
    await world.sleep(REST);
    await run('steps');
    await world.sleep(REST);
    await Promise.all([
      time('job', () => asker.publish('jobs', '', { assured: true })),
      time('request', () => asker.request('worker', '')),
    ]);
  }
  return most;
}

/** Prints the counts as JSON, and returns the exit status. */
export async function countFlushes(nodeCount: number, shards: number): Promise<number> {
  const world = new World(1, false);
  const network = new Network(world);
  const replicas = nodeCount > 1 ? 2 : 1;
  const mesh = new SimulatedMesh(world, replicas);
  const dir = mkdtempSync(join(tmpdir(), DATA_PREFIX));
  const run = async (): Promise<void> => {
    const nodes = Array.from({ length: nodeCount }, (_, i) => {
      const config = { shards, replicas, meshPort: 0, dataDir: join(dir, `n${i}`) };
      const node = new SimulatedNode(world, `n${i}`, 8081 + i, config, LINKS, nodeCount > 1 ? mesh : null);
      network.listen(node.port, (end) => node.accept(end));
      return node;
    });
    console.log(JSON.stringify(await count(world, nodes)));
  };
  try {
    const hasEnded = await inWorld(
      world,
      (port) => network.connect(port),
      () => world.run(run, 3_000_000),
    );
    return hasEnded ? 0 : 1;
  } finally {
    rmSync(dir, { recursive: true, force: true });
  }
}
