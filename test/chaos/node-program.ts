/**
 * A node in its own process, for tests of signals. Prints one line of JSON when it is ready, and exits with
 * the node's code.
 */
import { makeConfig } from '../../lib/config/index.js';
import { createLogger } from '../../lib/telemetry/log.js';
import { startNode } from '../../shards/primary/processes/primary.js';

// Leaves time to flush on a busy machine. Another test checks the time limit.
const config = makeConfig({ port: 0, logLevel: 'silent', shards: 2, minShards: 2, drainTimeout: 60_000 });
const node = await startNode(config, createLogger(config), { signals: true });
console.log(JSON.stringify({ url: node.url, pids: node.processes().map(({ pid }) => pid) }));
process.exit(await node.closed);
