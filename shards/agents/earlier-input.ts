/**
 * A new connection of an agent ends the old one. The old one's input may still wait for its share of a turn, or
 * behind older last values. Ending it at once would lose messages that the agent has sent.
 */
import type { Exchange } from '../routing/exchange.js';
import type { Session } from '../routing/session.js';

/** An old connection that never stops sending is ended after this time (ms). The SDK waits 10 s for a welcome. */
const EARLIER_INPUT_LIMIT = 8000;
/** Between two passes the event loop reads the sockets. So after two without input, the kernel has none either. */
const QUIET_PASSES = 2;

/** Resolves when the shard has handled the input of the session's present connection. */
export async function awaitInput(exchange: Exchange, session: Session): Promise<void> {
  const { sink } = session;
  const end = exchange.clock + EARLIER_INPUT_LIMIT;
  for (
    let quiet = 0;
    quiet < QUIET_PASSES && sink !== null && session.sink === sink && exchange.clock < end;
  ) {
    // As chores, a thousand such waits would take a turn each.
    await new Promise((resolve) => setImmediate(resolve));
    quiet = sink.hasWaitingInput ? 0 : quiet + 1;
  }
}
