/**
 * One write to a shared state, as a row of the table. The latest write of a key is its entry. An older one stays as a
 * receipt until its writer has said that it will not repeat it. So one message both changes a value and proves the change.
 * After that it may be *retired*, see past.ts.
 */
import type { StoredEntry } from '../../../lib/wire/state.js';
import type { Body } from '../../../lib/wire/task.js';
import { toBase64 } from '../../../lib/wire/text.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { Row } from '../kept/kept-table.js';
import { bodyOf } from '../life/messages.js';
import type { MapName, Slot } from './state-map.js';

/** How long (ms) a receipt lasts if its writer never forgets it. That is longer than an SDK repeats a call. */
const RECEIPT_AGE = 10 * 60_000;
/** The same for a durable handler, whose replay may come much later. */
const DURABLE_RECEIPT_AGE = 30 * 86_400_000;
/** Milliseconds between two looks at the task of a receipt. */
const ASK_PAUSE = 60_000;

/** How long (ms) a write stays retired. */
export const PAST_AGE = 30 * 86_400_000;

/** What a fork must know to undo the write of a task. Tasks are named by the digits of their addresses. */
export interface Writer {
  readonly root: string;
  /** The subtask of the root that has written, or has the writer below it. */
  readonly subtask?: string | undefined;
  /** See `StateRequest.checkpoint`. Only for a write of the root itself. */
  readonly checkpoint?: string | undefined;
  /** The version of the write before it. 0 if the key had no value. */
  readonly follows: number;
  /** Its value was made from that of the write before. */
  readonly isUpdate?: true | undefined;
  /** See `Shelf.horizon`. This field carries it through a restart. */
  horizon?: number | undefined;
}

/** The mark of a write. */
export interface WriteState extends MapName {
  readonly key: string;
  readonly token: string;
  /** The write counts towards this agent's limit `stored`. */
  readonly owner: string;
  /** The time of the write in microseconds. It increases strictly within a mailbox. */
  readonly version: number;
  readonly expiresAt?: number | undefined;
  readonly isDeleted?: true | undefined;
  readonly isDurable?: true | undefined;
  /** The address of the task whose replay may repeat it. */
  readonly task?: string | undefined;
  /** The versions of that task's earlier writes that were not forgotten, see receipts.ts. */
  readonly receipts?: readonly number[] | undefined;
  /** Absent unless a task has written. */
  readonly by?: Writer | undefined;
}

export class Write extends Row<WriteState> {
  readonly slot: Slot<Write>;
  readonly state: WriteState;
  /** These two are set while it is being stored. */
  draft: Body | null = null;
  written: Promise<void> | null = null;
  /** The agent that may forget it. Unknown after a restart. */
  from = '';
  isForgotten = false;
  /** When its task was last taken to be open. 0 after a restart. */
  taskOpenAt = 0;
  /** Its ttl is over, and the log says so. */
  hasExpired = false;
  /** 0 unless it is retired. */
  retiredAt = 0;
  /** A watcher may still need it. */
  isRecent = false;
  /** Its place in the log of its map, and the bytes that it counts for. */
  position = 0;
  size = 0;

  constructor(home: Home, key: string, slot: Slot<Write>, state: WriteState) {
    super(home, key);
    this.slot = slot;
    this.state = state;
  }

  get at(): number {
    return this.state.version / 1000;
  }

  get body(): Body {
    return this.draft ?? bodyOf(this.stored!.entry);
  }

  /** When it may leave or retire. That changes when another write of its key comes or goes. */
  get leavesAt(): number {
    const { slot, state } = this;
    if (this.retiredAt > 0) return this.retiredAt + PAST_AGE;
    const isCurrent = slot.current === this;
    if (isCurrent && !state.isDeleted && !this.hasExpired) return state.expiresAt ?? Number.POSITIVE_INFINITY;
    // Without the last write, a restart would take a receipt for the entry.
    if (this.isRecent || (isCurrent && slot.count > 1)) return Number.POSITIVE_INFINITY;
    return this.isForgotten ? 0 : this.at + (state.isDurable ? DURABLE_RECEIPT_AGE : RECEIPT_AGE);
  }

  /** When to ask whether its task is done. A restart loses `isForgotten`, and a full state must not wait 30 days for its room. */
  get asksAt(): number {
    const isReceipt = this.slot.current !== this || !this.hasValue(0);
    const isUnsure = isReceipt && !this.isForgotten && this.retiredAt === 0 && this.state.task !== undefined;
    return isUnsure ? this.taskOpenAt + ASK_PAUSE : Number.POSITIVE_INFINITY;
  }

  hasValue(now: number): boolean {
    return !this.state.isDeleted && !this.hasExpired && !(this.state.expiresAt! <= now);
  }

  shown(withValue: boolean): StoredEntry {
    const { key, version, expiresAt } = this.state;
    if (!withValue) return { key, version };
    const { encoding, data } = this.body;
    return { key, version, encoding, base64: toBase64(data), expiresAt };
  }
}
