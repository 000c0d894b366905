/** A node in its own process, with a journal and a fixed port, so that a test can kill and restart it. */
import { type BrokerConfig, makeConfig } from '../../lib/config/index.js';
import { MAX_SHARDS } from '../../lib/config/keys.js';
import { startNode } from '../../shards/primary/processes/primary.js';

const settings = JSON.parse(process.argv[2]) as Partial<BrokerConfig>;
const quiet = { debug: () => {}, info: () => {}, warn: () => {}, error: () => {} };
// Consumers may be killed any number of times with the same message in flight. Unlimited attempts keep that
// message from becoming a dead letter.
const retries = { retryBase: 1, maxAttempts: 65_535, poisonAfter: 0 };
const config = makeConfig({
  shards: 2,
  minShards: MAX_SHARDS,
  logLevel: 'silent',
  lease: 2000,
  ...retries,
  ...settings,
});
const node = await startNode(config, quiet, { signals: true, timing: { backoffMin: 20, backoffMax: 20 } });
const report = () =>
  process.send?.({ port: node.address.port, pids: node.processes().map(({ pid }) => pid) });
report();
// The test asks for the process ids before it kills a shard.
process.on('message', report);
process.on('disconnect', () => void node.stop());
process.exit(await node.closed);
