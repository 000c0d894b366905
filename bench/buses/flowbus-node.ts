/** A single flowbus node, as `flowbus start` runs it. */
import { readFileSync } from 'node:fs';
import { makeConfig } from '../../lib/config/index.js';
import { createLogger } from '../../lib/telemetry/log.js';
import { startNode } from '../../shards/primary/processes/primary.js';
import type { BusServer, ServerOptions } from './bus.js';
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

export async function start({
  shards,
  minShards,
  data,
  fsync,
  secured,
  tlsFile,
}: ServerOptions): Promise<BusServer> {
  const config = makeConfig({
    port: 0,
    logLevel: 'warn',
    drainTimeout: DRAIN_TIMEOUT,
    ...(fsync && { fsync }),
    ...(shards === null ? {} : { shards }),
    ...(minShards === null ? {} : { minShards }),
    ...(data === null
      ? {}
      : { dataDir: data, journalSize: MAX_BYTES, mailboxSize: MAX_BYTES, mailboxMessages: MAX_MESSAGES }),
    ...(secured && { authSecret: SECRET, ...secured }),
    ...(tlsFile && { tlsCertFile: tlsFile, tlsKeyFile: tlsFile }),
    replicas: 1,
  });
  const node = await startNode(config, createLogger(config), { dedicated: true });
  return {
    url: node.url,
    version: version(),
    pids: () => [process.pid, ...node.processes().map(({ pid }) => pid)].filter((pid) => pid !== undefined),
    async stop() {
      await node.stop();
    },
  };
}
