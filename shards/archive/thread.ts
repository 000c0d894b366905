/** The program of a shard's archive thread. It answers each call, in order. */
import { parentPort, workerData } from 'node:worker_threads';
import { type Call, carryOut, Store } from './store.js';

const store = new Store(workerData);
parentPort!.on('message', (call: Call) => parentPort!.postMessage(carryOut(store, call)));
