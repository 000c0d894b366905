/** The program of a shard's process. In a cluster, shard 0 runs first-shard.ts instead. */
import { readBootData, reportError } from '../shards/processes/primary-channel.js';
import { startShard } from '../shards/worker.js';

await startShard(readBootData()).catch(reportError);
