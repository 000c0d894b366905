/** The program of a shard's archive thread. It answers each call, in order. */
import { MessageChannel, parentPort, workerData } from 'node:worker_threads';
import { type Call, carryOut, Store } from './store.js';
import { buffersOf } from './store-thread.js';

const store = new Store(workerData);
/** A buffer that is moved to a closed port is freed at once. V8 would let dozens of megabytes of batches pile up here. */
const { port1: closedPort } = new MessageChannel();
closedPort.close();

parentPort!.on('message', (call: Call) => {
  parentPort!.postMessage(carryOut(store, call));
  closedPort.postMessage(null, buffersOf(call));
});
