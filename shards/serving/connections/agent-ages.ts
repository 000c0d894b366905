/**
 * Says how long ago an agent began. Its askers learn from that whether their requests went to a predecessor with
 * the same name.
 *
 * The time at which a record arrives from another node would not do. Gossip is slower than messages, so a request
 * may reach the new agent before its record is known here. Instead this shard asks that node for the age.
 */

import { backoff } from '../../../lib/repeating.js';
import { monotonic } from '../../base/runtime/monotonic.js';
import type { AgentRecord } from '../../live/directory.js';
import { askForSession } from '../admin/session-grants.js';
import type { ConnectionContext } from './context.js';

/**
 * A slow question makes the agent seem older. So the shard asks again, and the latest start counts. The pause begins
 * with this many milliseconds, and doubles.
 */
const FIRST_PAUSE = 500;
/** The most questions that are open at a time. They share a limit with the queries of admins. */
const MAX_OPEN = 64;
/** The most sessions to remember. A full table is cleared. */
const MAX_KNOWN = 16_384;

interface Start {
  /** No later than the true start (monotonic ms). Null while unknown. */
  at: number | null;
  /** No question is asked before this time, and the next pause has this length (ms). */
  dueAt: number;
  asked: number;
}

/** The starts of agents on other nodes, as one shard knows them. */
class FarStarts {
  /** By session id. */
  readonly #known = new Map<string, Start>();
  #open = 0;

  /** Returns what is known so far, and asks for more. */
  of({ queries }: ConnectionContext, record: AgentRecord): number | null {
    const start = this.#known.get(record.session) ?? { at: null, dueAt: 0, asked: 0 };
    const askedAt = monotonic();
    if (askedAt < start.dueAt || this.#open === MAX_OPEN) return start.at;
    if (this.#known.size === MAX_KNOWN) this.#known.clear();
    this.#known.set(record.session, start);
    start.dueAt = askedAt + backoff(start.asked++, FIRST_PAUSE, Number.POSITIVE_INFINITY);
    this.#open++;
    void askForSession(queries, record).then((session) => {
      this.#open--;
      if (session?.age !== undefined) start.at = Math.max(start.at ?? -Infinity, askedAt - session.age);
    });
    return start.at;
  }
}

const farStarts = new WeakMap<ConnectionContext, FarStarts>();

/**
 * The milliseconds since the agent's first connection, or slightly more. Null if that is unknown. For an agent of
 * another node, the first call only asks.
 */
export function ageOf(context: ConnectionContext, agentId: string): number | null {
  const record = context.sessions.directory.get(agentId);
  if (record === null || record.state === 'offline') return null;
  let startedAt = record.startedAt ?? null;
  if (record.node !== context.node) {
    const far = farStarts.getOrInsertComputed(context, () => new FarStarts());
    startedAt = far.of(context, record);
  }
  return startedAt === null ? null : monotonic() - startedAt;
}
