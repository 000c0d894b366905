/**
 * Stand-ins whose turn came while no consumer that reads them had room. Any other consumer would ack one without
 * reading its payload. They wait outside their lanes, so that later messages need not search past them.
 */
import { LANE_COUNT } from '../../../lib/wire/frame.js';
import { EntryList } from './entry-list.js';
import { EntryState, type MailboxEntry } from './mailbox-entry.js';

/** A returned message belongs among the first so many. A delayed one may belong anywhere, and goes to the end. */
const MAX_PASSED = 1024;

export class SetAside {
  size = 0;
  readonly #lanes: readonly EntryList[] = Array.from({ length: LANE_COUNT }, () => new EntryList());

  first(lane: number): MailboxEntry | null {
    return this.#lanes[lane].head;
  }

  /** Inserts `entry` in the order of offsets. */
  add(entry: MailboxEntry): void {
    const list = this.#lanes[entry.lane];
    let next = list.tail !== null && list.tail.offset > entry.offset ? list.head : null;
    for (let passed = 0; next !== null && next.offset < entry.offset; passed++)
      next = passed < MAX_PASSED ? next.next : null;
    list.insert(entry, next);
    entry.state = EntryState.setAside;
    this.size++;
  }

  remove(entry: MailboxEntry): void {
    this.#lanes[entry.lane].remove(entry);
    this.size--;
  }
}
