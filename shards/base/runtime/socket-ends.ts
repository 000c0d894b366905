/**
 * Spreads the ends of many sockets over several cycles. Node and `ws` need about 0.1 ms for each, and a
 * restarted load balancer ends thousands at once. That work follows in later callbacks, so no clock can bound it.
 */
import { Chores } from '../queues/chores.js';
import { WorkQueue } from '../queues/work-queue.js';

const ENDS_PER_CYCLE = 16;

/** A socket may have three jobs here: its close frame, its end of input, and its error. */
export const socketEnds = new WorkQueue(new Chores(), 'closing sockets', ENDS_PER_CYCLE);
