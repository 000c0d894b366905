/** The worker thread that `rewriteInThread` starts. */
import { parentPort, workerData } from 'node:worker_threads';
import { type Rewrite, rewriteJournals } from './rewrite.js';

rewriteJournals(workerData as Rewrite, (path, lost) => parentPort?.postMessage([path, lost]));
