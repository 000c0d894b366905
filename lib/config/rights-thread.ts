/** The thread that parses one rights file, see rights-format.ts. An error reaches its parent as the event `error`. */
import { parentPort, workerData } from 'node:worker_threads';
import { parseRightsText } from './rights-text.js';

parentPort!.postMessage(parseRightsText(workerData));
