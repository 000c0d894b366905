/**
 * Input may wait for its portion of a cycle, or behind older last values. A shard lets it finish before it replaces the
 * connection or stops. Otherwise it would lose messages that the agent has sent.
 */
import { sleep } from '../../../lib/repeating.js';
import type { Exchange } from '../routing/exchange.js';
import type { Session } from '../routing/session.js';

/** Between two passes the event loop reads the sockets. So after two without input, the kernel has none either. */
const QUIET_PASSES = 2;
/**
 * The rest of a burst may still be on the client's machine, because it did not fit into the socket here. It follows
 * after a round trip, or after the 200 ms or more that TCP takes to send it again. Both values are milliseconds.
 */
const REST_OF_BURST = 500;
const POLL_INTERVAL = 10;

/** Like `awaitInput`. If input was waiting, it also gives the connection some time to bring more, and to close. */
export async function awaitBurst(exchange: Exchange, session: Session, limit: number): Promise<void> {
  const { sink } = session;
  const end = exchange.clock + limit;
  if (!(await awaitInput(exchange, session, limit))) return;
  for (let left = REST_OF_BURST; left > 0 && exchange.clock < end; left -= POLL_INTERVAL) {
    if (session.sink === sink) await sleep(POLL_INTERVAL);
    if (session.sink !== sink) return;
    await awaitInput(exchange, session, end - exchange.clock);
  }
}

/**
 * Resolves when the shard has handled the input of the session's present connection, or after `limit` ms. The result
 * says whether any was waiting.
 */
export async function awaitInput(exchange: Exchange, session: Session, limit: number): Promise<boolean> {
  const { sink } = session;
  if (sink === null) return false;
  const end = exchange.clock + limit;
  let quiet = 0;
  let hadInput = sink.hasWaitingInput === true;
  while (quiet < QUIET_PASSES && session.sink === sink && exchange.clock < end) {
    // This is no chore, because a thousand chores would need a thousand cycles.
    await new Promise((resolve) => setImmediate(resolve));
    quiet = sink.hasWaitingInput ? 0 : quiet + 1;
    hadInput ||= quiet === 0;
  }
  return hadInput;
}
