/** The program of a shard's process. In a cluster, shard 0 runs first-shard.ts instead. */

import { openShard } from '../shards/engine.js';
import { readBootData, reportError } from '../shards/primary/processes/primary-channel.js';

await openShard(readBootData())
  .then((shard) => shard.start())
  .catch(reportError);
