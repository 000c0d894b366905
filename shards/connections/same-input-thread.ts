/** The thread that compares two large inputs, see known-ids.ts. */
import { parentPort, workerData } from 'node:worker_threads';
import { isSameInput } from '../../lib/wire/same-input.js';

parentPort!.postMessage(isSameInput(workerData[0], workerData[1]));
