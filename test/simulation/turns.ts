/**
 * Finds turns whose cost grows with the amount of stored data. It runs the same chores on a lightly and a
 * heavily filled cluster, and compares their longest turns.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Crowd, type CrowdSize } from '../support/crowd.js';
import { inWorld } from './globals.js';
import { call } from './http.js';
import { SimulatedMesh } from './mesh.js';
import { SimulatedNode } from './node.js';
import { Network } from './sockets.js';
import { World } from './world.js';

const SMALL: CrowdSize = { messages: 8000, mailboxes: 1000, values: 2000 };
const LARGER = 4;
/** So many expire even in the base load. Emptying a block of packed messages has a fixed cost of its own. */
const LEAST_EXPIRING = 14_000;
/** The factor by which a turn may grow with the larger load. Turns below `FEW_STEPS` vary by chance. */
const MAX_GROWTH = 2;
const FEW_STEPS = 5000;
const PORT = 8081;
const SHARDS = 4;
const LINKS = { capacity: 4096 * 1024, slowShare: 0, slowest: 1 };
/** Journal files are small, so that a little garbage triggers compaction. */
const SEGMENT_BYTES = 256 * 1024;
const RETAINED_BYTES = 8 * 1024 * 1024;
/** The time for a phase's chores to finish, and the time that a lost node stays away (ms). */
const SETTLING = 3000;
const OUTAGE = 15_000;
const MAX_TASKS = 2_000_000;

/** By phase: the steps of the longest turn. */
type Longest = Map<string, number>;

async function play(
  world: World,
  [near, far, third]: SimulatedNode[],
  size: CrowdSize,
  longest: Longest,
): Promise<void> {
  const phase = async (name: string, begin: () => Promise<unknown>): Promise<void> => {
    world.longestCycle = 0;
    await begin();
    await world.sleep(SETTLING);
    longest.set(name, world.longestCycle);
  };
  const ask = async (method: 'GET' | 'DELETE', path: string): Promise<string> => {
    const { status, text } = await call(world, PORT, method, path);
    if (status !== 200) throw new Error(`${path}: ${text}`);
    return text;
  };
  const metric = async (name: string): Promise<number> => {
    const lines = (await ask('GET', '/metrics')).matchAll(new RegExp(`^${name}\\{.*\\} (\\S+)$`, 'gm'));
    return [...lines].reduce((sum, [, value]) => sum + Number(value), 0);
  };
  const crowd = new Crowd(`ws://127.0.0.1:${PORT}`, size);
  await Promise.all([near.start(), far.start()]);
  await phase('filling', () => crowd.fill());
  await phase('rest', async () => {});
  await phase('a returning agent', () => crowd.visit(0));
  await phase('reading retained values', () => crowd.readAllValues());
  await phase('listing mailboxes', () => ask('GET', '/v1/mailboxes'));
  await phase('searching jobs', () => ask('GET', '/v1/mailboxes/group:crowd:job.0/jobs?state=running'));
  await crowd.addExpiring(LEAST_EXPIRING + size.messages / 4, OUTAGE);
  await world.sleep(SETTLING);
  await phase('expiry', () => world.sleep(OUTAGE - SETTLING));
  if ((await metric('flowbus_dead_letters')) === 0) throw new Error('No message has expired.');
  await phase('searching dead letters', () => ask('GET', '/v1/dead-letters?topic=none'));
  const paths = await crowd.addBallast(
    2 * (await metric('flowbus_journal_bytes')) + 8 * SHARDS * SEGMENT_BYTES,
  );
  await world.sleep(SETTLING);
  const bloated = await metric('flowbus_journal_bytes');
  await phase('compaction', async () => {
    for (const path of paths) await ask('DELETE', path);
  });
  if ((await metric('flowbus_journal_bytes')) >= bloated) throw new Error('No journal was compacted.');
  await phase('a killed shard', () => near.crash(1));
  const back = far.fall(OUTAGE + 2 * SETTLING);
  // One node of two is no majority, so its copies would not take over.
  await phase('a lost node', () => Promise.all([third.start(), world.sleep(OUTAGE)]));
  await phase('a returning node', () => back);
}

async function longestCycles(times: number): Promise<Longest> {
  const size = {
    messages: SMALL.messages * times,
    mailboxes: SMALL.mailboxes * times,
    values: SMALL.values * times,
  };
  const world = new World(1);
  const network = new Network(world);
  const mesh = new SimulatedMesh(world);
  const dataDir = mkdtempSync(join(tmpdir(), 'flowbus-simulation-'));
  const longest: Longest = new Map();
  const errors: unknown[] = [];
  world.onCrash = (_process, error) => errors.push(error);
  const run = (): void => {
    const nodes = ['near', 'far', 'third'].map((name, i) => {
      const config = { shards: SHARDS, replicas: 2, meshPort: 0, dataDir: join(dataDir, name) };
      const node = new SimulatedNode(world, name, PORT + i, config, LINKS, mesh);
      node.segmentBytes = SEGMENT_BYTES;
      node.retainedBytes = RETAINED_BYTES;
      network.listen(node.port, (end) => node.accept(end));
      return node;
    });
    const hasEnded = world.run(() => play(world, nodes, size, longest), MAX_TASKS * times);
    if (errors.length > 0) throw errors[0];
    if (!hasEnded) throw new Error(`The phase after "${[...longest.keys()].at(-1)}" does not end.`);
  };
  try {
    await inWorld(world, (port) => network.connect(port), run);
  } finally {
    rmSync(dataDir, { recursive: true, force: true });
  }
  return longest;
}

/** Returns the exit status. */
export async function compareTurns(): Promise<number> {
  const small = await longestCycles(1);
  const large = await longestCycles(LARGER);
  console.log(`Steps in the longest turn, with the base load and with ${LARGER} times as much data:`);
  let status = 0;
  for (const [name, before] of small) {
    const after = large.get(name)!;
    const grows = after > Math.max(FEW_STEPS, MAX_GROWTH * before);
    if (grows) status = 1;
    console.log(
      `${name.padEnd(26)}${String(before).padStart(9)}${String(after).padStart(9)}${grows ? '  grows' : ''}`,
    );
  }
  return status;
}
