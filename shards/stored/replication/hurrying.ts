/**
 * Thousands of takeovers need seconds. So a shard tells the copies of the mailboxes that its agents have just called, and
 * those take over first. The calls themselves wait for the new home as usual.
 */
import { encodeControlMessage } from '../../live/control/messages.js';
import { nodeOf } from '../../live/control/placement.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { MailboxRef } from '../mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import type { Placements } from './placements.js';

/** A call counts for `failoverAfter`, and this much longer (ms). */
const CALL_MEMORY = 5000;
/** Hurrying more mailboxes at once would speed up none. */
const MOST_AT_ONCE = 64;

export class Hurrying {
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #placements: Placements;
  /** Each with the time of its last call (monotonic ms). The known mailboxes bound it. */
  readonly #called = new Map<MailboxRef, number>();

  constructor(exchange: Exchange, table: MailboxTable, placements: Placements) {
    this.#exchange = exchange;
    this.#table = table;
    this.#placements = placements;
  }

  /** Call this periodically, and when a node is gone. It repeats itself, because the copy's node may notice the loss later. */
  check(): void {
    const { clock, settings, gateway } = this.#exchange;
    for (const ref of this.#table.takeCalled()) if (ref.node !== settings.node) this.#called.set(ref, clock);
    const stranded: MailboxRef[] = [];
    for (const [ref, calledAt] of this.#called) {
      const { name, placement } = ref.notice;
      if (clock - calledAt > settings.failoverAfter + CALL_MEMORY) this.#called.delete(ref);
      else if (!this.#placements.isGone(placement!.home)) continue;
      else if (this.#table.named(name) !== ref) this.#called.delete(ref);
      else if (stranded.push(ref) === MOST_AT_ONCE) break;
    }
    for (const [node, refs] of Map.groupBy(stranded, ({ notice }) => nodeOf(notice.placement!.copy)))
      gateway?.tell(
        encodeControlMessage({ t: 'hurry', node, mailboxes: refs.map(({ notice }) => notice.name) }),
      );
  }
}
