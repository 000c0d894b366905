/** The program of a shard's process. In a cluster, shard 0 runs first-shard.ts instead. */
import { readBootData, reportError } from '../shards/primary/processes/primary-channel.js';
import { openShard } from '../shards/worker.js';

await openShard(readBootData())
  .then((shard) => shard.start())
  .catch(reportError);
