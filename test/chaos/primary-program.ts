/**
 * A primary in its own process, for tests that kill it. Prints one line of JSON when it is ready, and exits
 * with the node's code.
 */
import { fileURLToPath } from 'node:url';
import { makeConfig } from '../../lib/config/index.js';
import { createLogger } from '../../lib/telemetry/log.js';
import { startNode } from '../../shards/primary/processes/primary.js';

const config = makeConfig({ port: 0, logLevel: 'silent', shards: 2, minShards: 2, drainTimeout: 10_000 });
const node = await startNode(config, createLogger(config), {
  signals: true,
  exec: fileURLToPath(new URL('./echo-worker.js', import.meta.url)),
});
console.log(JSON.stringify({ url: node.url, pids: node.processes().map(({ pid }) => pid) }));
process.exit(await node.closed);
