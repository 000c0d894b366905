/** A flowbus node, as `flowbus start` runs it. */
import { readFileSync } from 'node:fs';
import { makeConfig } from '../../lib/config/index.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { createLogger } from '../../lib/telemetry/log.js';
import { MESH_WORKER } from '../../ops/programs.js';
import { type RunningNode, startNode } from '../../shards/processes/primary.js';
import type { BusServer, Member, ServerOptions } from './bus.js';
import { SECRET } from './tokens.js';

/** The broker's drain timeout (ms). It is short, so that an interrupted bench ends quickly. */
const DRAIN_TIMEOUT = 2000;

/** Limits that no measurement reaches, so that a full mailbox never affects the speed. */
const MAX_BYTES = 16 * 1024 * 1024 * 1024;
const MAX_MESSAGES = 100_000_000;

function version(): string {
  const text = readFileSync(new URL('../../../package.json', import.meta.url), 'utf8');
  return (JSON.parse(text) as { version: string }).version;
}

/** Throws if the mesh worker has no address. */
async function memberOf(node: RunningNode): Promise<Member> {
  const [address] = node.meshAddresses;
  if (address === undefined) throw new Error('the mesh worker did not start');
  return {
    address,
    async linked() {
      const response = await fetch(`${node.url.replace(/^ws/, 'http')}/v1/cluster`);
      const { nodes } = (await response.json()) as { nodes: ClusterNode[] };
      // Only other nodes have a round trip time.
      return nodes.some(({ state, roundTrip }) => state === 'alive' && roundTrip !== null);
    },
  };
}

export async function start({
  shards,
  minShards,
  links,
  data,
  fsync,
  cluster,
  secured,
  tlsFile,
}: ServerOptions): Promise<BusServer> {
  const config = makeConfig({
    port: 0,
    logLevel: 'warn',
    drainTimeout: DRAIN_TIMEOUT,
    links,
    ...(fsync && { fsync }),
    ...(shards === null ? {} : { shards }),
    ...(minShards === null ? {} : { minShards }),
    ...(data === null
      ? {}
      : { dataDir: data, journalSize: MAX_BYTES, mailboxSize: MAX_BYTES, mailboxMessages: MAX_MESSAGES }),
    ...(cluster === null
      ? {}
      : { node: cluster.node, meshPort: 0, join: cluster.join, meshSecret: cluster.secret }),
    ...(secured && { authSecret: SECRET, ...secured }),
    ...(tlsFile && { tlsCertFile: tlsFile, tlsKeyFile: tlsFile }),
    replicas: cluster !== null && data !== null ? 2 : 1,
  });
  const mesh = cluster === null ? undefined : MESH_WORKER;
  const node = await startNode(config, createLogger(config), { dedicated: true, mesh });
  const stop = async (): Promise<void> => {
    await node.stop();
  };
  const server = {
    url: node.url,
    version: version(),
    pids: () => [process.pid, ...node.processes().map(({ pid }) => pid)].filter((pid) => pid !== undefined),
    stop,
  };
  if (cluster === null) return server;
  try {
    return { ...server, member: await memberOf(node) };
  } catch (error) {
    await stop();
    throw error;
  }
}
