/** Batches the acks of assured messages for each publisher. */
import { Encoding, FrameType } from '../../../lib/wire/frame.js';
import { DUPLICATE, StoredWriter } from '../../../lib/wire/stored.js';
import { controlFrame } from '../../../lib/wire/writer.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Session } from '../../live/routing/session.js';
import { isDuplicate, mailboxCount } from './mailbox-records.js';

/** An ack frame is sent at this size. */
const ACK_BYTES = 32 * 1024;

/**
 * Acks are held this long (ms) while their publisher has more publishes pending. A socket write in each cycle
 * would cost both sides more than storing does. Once nothing is pending, the acks are sent at once.
 */
const HOLD = 0.3;
/** Ends a cycle if nothing else does. It is the shortest possible timer (ms). */
const HOLD_TIMER = 1;

/** Ack buffers kept for reuse. Even a busy shard has few publishers at a time. */
const MAX_SPARE = 16;

/** The pending publishes and unsent acks of one publisher. It exists only while there are any. */
export class Account {
  readonly session: Session;
  /** Publishes that have no answer. */
  pending = 0;
  /** Unsent acks, or null. */
  acks: StoredWriter | null = null;
  /** When the oldest unsent ack was added (ms). */
  since = 0;

  constructor(session: Session) {
    this.session = session;
  }
}

export class PublisherAcks {
  readonly #exchange: Exchange;
  /** Bounded by the pending publishes. */
  readonly #accounts = new Map<Session, Account>();
  /** Accounts with unsent acks. */
  #owed: Account[] = [];
  #timer: NodeJS.Timeout | null = null;
  readonly #spare: StoredWriter[] = [];
  readonly #onTimer: () => void;

  constructor(exchange: Exchange) {
    this.#exchange = exchange;
    this.#onTimer = () => {
      this.#timer = null;
      this.#exchange.cycle.unsettle();
    };
  }

  /** Whether no publisher waits for an answer. */
  get isEmpty(): boolean {
    return this.#accounts.size === 0;
  }

  has(session: Session): boolean {
    return this.#accounts.has(session);
  }

  /** Counts one more pending publish of `session`. */
  expect(session: Session): Account {
    let account = this.#accounts.get(session);
    if (account === undefined) {
      account = new Account(session);
      this.#accounts.set(session, account);
    }
    account.pending++;
    return account;
  }

  /** Queues the ack for the message id `id[0, size)`. `stored` holds two counts, see `KNOWN`. */
  owe(account: Account, id: Uint8Array, size: number, stored: number): void {
    if (account.acks === null) {
      account.acks = this.#spare.pop() ?? new StoredWriter();
      account.since = performance.now();
      this.#owed.push(account);
    }
    const flag = account.session.hearsOfDuplicates && isDuplicate(stored) ? DUPLICATE : 0;
    account.acks.add(id, 0, size, mailboxCount(stored) + flag);
    if (account.acks.size >= ACK_BYTES) this.#send(account.session, account.acks);
    this.#exchange.cycle.unsettle();
  }

  /** Counts a pending publish as answered. */
  answered(account: Account): void {
    account.pending--;
    this.#forget(account);
  }

  /** Sends the acks that are due at the end of a cycle. */
  flush(): void {
    const owed = this.#owed;
    if (owed.length === 0) return;
    const now = performance.now();
    this.#owed = [];
    for (const account of owed) {
      if (account.pending > 0 && now - account.since < HOLD) this.#owed.push(account);
      else this.#acknowledge(account);
    }
    if (this.#owed.length > 0 && this.#timer === null) this.#timer = setTimeout(this.#onTimer, HOLD_TIMER);
  }

  #acknowledge(account: Account): void {
    const { session, acks } = account;
    if (acks !== null) {
      account.acks = null;
      this.#send(session, acks);
      if (this.#spare.length < MAX_SPARE) this.#spare.push(acks);
    }
    this.#forget(account);
  }

  #forget(account: Account): void {
    if (account.pending === 0 && account.acks === null) this.#accounts.delete(account.session);
  }

  #send(session: Session, acks: StoredWriter): void {
    if (acks.size > 0 && session.sink !== null)
      session.control(controlFrame(FrameType.ack, 0, Encoding.bytes, acks.bytes.subarray(0, acks.size)));
    acks.clear();
  }
}
