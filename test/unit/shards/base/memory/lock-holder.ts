/** A thread that increments a shared counter under the lock, with a pause between read and write. */
import { parentPort, workerData } from 'node:worker_threads';
import { Lock } from '../../../../../shards/base/memory/lock.js';

const { buffer, rounds } = workerData as { buffer: ArrayBuffer; rounds: number };
const words = new Int32Array(buffer);
const lock = new Lock(buffer, 0);
for (let i = 0; i < rounds; i++)
  lock.hold(() => {
    const count = words[1];
    for (let j = 0; j < 50; j++) Atomics.load(words, 2);
    words[1] = count + 1;
  });
parentPort?.postMessage('done');
