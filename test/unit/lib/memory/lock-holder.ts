/** A thread that counts with others under one lock: reads, and writes a moment later. */
import { parentPort, workerData } from 'node:worker_threads';
import { Lock } from '../../../../lib/memory/lock.js';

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
