/**
 * Spreads the ends of many sockets over several turns. Node and `ws` need about 0.1 ms for each, and a
 * restarted load balancer ends thousands at once. That work follows in later callbacks, so no clock can bound it.
 */
import { Fifo } from '../../lib/queues/fifo.js';

const ENDS_PER_TURN = 16;

/** A few entries for each socket: its close frame, its end of input, and its error. */
const waiting = new Fifo<() => void>();
let endsOfTurn = 0;

/** Calls `end` now, unless enough sockets have ended in this turn. Calls keep their order. */
export function paceEnd(end: () => void): void {
  if (endsOfTurn === ENDS_PER_TURN) {
    waiting.push(end);
    return;
  }
  if (endsOfTurn++ === 0) setImmediate(nextTurn);
  end();
}

function nextTurn(): void {
  endsOfTurn = 0;
  while (waiting.length > 0 && endsOfTurn < ENDS_PER_TURN) paceEnd(waiting.shift()!);
}
