/**
 * Copies of mailboxes that live on other nodes. A copy is what a journal holds of a mailbox, without a mailbox around it: its home sends each message with its
 * offset, and says which have left. When the node of the home is gone, the copy becomes the mailbox, as after a restart, with a higher epoch.
 */
import { FlowbusError } from '../../lib/errors.js';
import type { MailboxEntry } from '../../lib/queues/mailbox-entry.js';
import { type IdBudget, RecentIds } from '../../lib/queues/recent-ids.js';
import { idOfFrame } from '../../lib/wire/delivery.js';
import { endOfExtension } from '../../lib/wire/extensions.js';
import type { Journal } from '../journal/journal.js';
import { appendTried, type Kept } from '../journal/renewal.js';
import type { CopyWish } from '../mailboxes/consume-spec.js';
import type { HomeEvents, HomeRecord } from '../mailboxes/home-record.js';
import type { Holder } from '../mailboxes/intake.js';
import { handleOf, type MailboxNotice, type MailboxRef, mailboxName } from '../mailboxes/mailbox-ref.js';
import type { RecoveredMailbox } from '../mailboxes/recovery.js';
import type { ClockChange } from '../wall-clock.js';

/** A home that has not said a word for so long (ms) since this process, or the gateway, began is not waited for any more. */
const SILENCE = 60_000;

export class Copy implements Kept, Holder {
  readonly number: number;
  readonly notice: MailboxNotice;
  record: HomeRecord;
  segment: number;
  readonly recent: RecentIds;
  readonly byOffset: Map<number, MailboxEntry>;
  /** Since when its home is silent (monotonic ms); null: it has spoken. */
  silentSince: number | null;
  /** The sender number as which its home speaks: what leaves the mailbox only that one says. */
  home: number | null;
  readonly #journal: Journal;

  constructor(
    journal: Journal,
    number: number,
    notice: MailboxNotice,
    record: HomeRecord,
    recent: RecentIds,
  ) {
    this.#journal = journal;
    this.number = number;
    this.notice = notice;
    this.record = record;
    this.segment = 0;
    this.recent = recent;
    this.byOffset = new Map();
    this.silentSince = null;
    this.home = null;
  }

  *entries(segment: number | null): Generator<MailboxEntry> {
    for (const entry of this.byOffset.values())
      if (segment === null || entry.segment === segment) yield entry;
  }

  write(events: HomeEvents = {}): void {
    this.#journal.mailbox(this.number, JSON.stringify({ ...this.record, ...events }));
    this.segment = this.#journal.segment;
  }

  moveTimes(change: ClockChange): void {
    for (const entry of this.byOffset.values()) entry.moveTimes(change.by);
    this.write({ clock: change });
  }

  rewrite(entry: MailboxEntry): void {
    appendTried(this.#journal, this.number, entry);
  }

  withdraw(entry: MailboxEntry): void {
    this.byOffset.delete(entry.offset);
    // The copy may have become the mailbox in the turn in which it came.
    entry.mailbox?.withdraw(entry);
  }

  /** A message has left its mailbox. */
  gone(offset: number): void {
    const entry = this.byOffset.get(offset);
    if (entry === undefined) return;
    this.byOffset.delete(offset);
    this.#journal.gone(this.number, entry);
  }

  /** Its home had no room for that one after all: a repeat of it is to be stored. */
  refuse(offset: number): void {
    const entry = this.byOffset.get(offset);
    if (entry === undefined) return;
    const { from, bytes, start, end } = entry;
    const id = idOfFrame(bytes, start, end);
    if (id >= 0) this.recent.delete(from, bytes, id, endOfExtension(bytes, id));
    this.gone(offset);
  }

  /** `count` messages from `offset` on have left. */
  goneFrom(offset: number, count: number): void {
    if (count > this.byOffset.size) {
      for (const one of [...this.byOffset.keys()]) if (one >= offset && one < offset + count) this.gone(one);
    } else for (let i = 0; i < count; i++) this.gone(offset + i);
  }

  /** Whether what lives by its name on the node of its home knows what has become of its messages. */
  isKnownOn(disk: string | undefined): boolean {
    return disk === this.record.disk;
  }

  /** Forgets what its home does not have any more. */
  keep(runs: readonly number[]): void {
    let from = runs[0] ?? 0;
    let to = from + (runs[1] ?? 0);
    let next = 2;
    for (const offset of [...this.byOffset.keys()].sort((a, b) => a - b)) {
      for (; offset >= to && next < runs.length; next += 2) {
        from = to + runs[next];
        to = from + runs[next + 1];
      }
      if (offset < from || offset >= to) this.gone(offset);
    }
  }
}

export interface CopiesPort {
  /** A number for one more; throws LIMIT_REACHED. */
  allot(): number;
  announce(add: MailboxNotice[], remove: number[]): void;
  /** The copy is the mailbox from now on. */
  promote(copy: Copy, isFresh: boolean): void;
}

export class Copies {
  readonly #slot: number;
  readonly #node: string;
  readonly #port: CopiesPort;
  readonly #ids: IdBudget;
  /** By number; bounded by MAX_MAILBOXES. */
  readonly #all: Map<number, Copy>;
  /** By their own names, which say whose they are. */
  readonly #byName: Map<string, Copy>;
  #journal: Journal | null;
  #isRetired: boolean;

  constructor(slot: number, node: string, ids: IdBudget, port: CopiesPort) {
    this.#slot = slot;
    this.#node = node;
    this.#port = port;
    this.#ids = ids;
    this.#all = new Map();
    this.#byName = new Map();
    this.#journal = null;
    this.#isRetired = false;
  }

  open(journal: Journal): void {
    this.#journal = journal;
  }

  find(number: number): Copy | undefined {
    return this.#all.get(number);
  }

  /** That with this number, if `session` is its home. */
  of(session: number, number: number): Copy | undefined {
    const copy = this.#all.get(number);
    return copy?.home === session ? copy : undefined;
  }

  all(): IterableIterator<Copy> {
    return this.#all.values();
  }

  get size(): number {
    return this.#all.size;
  }

  /** This node is to leave: whoever has a copy here is to look for another place. It stays until there is one. */
  retire(): void {
    const handles = this.notices().map(({ handle }) => handle);
    this.#isRetired = true;
    if (handles.length !== 0) this.#port.announce([], handles);
  }

  notices(): MailboxNotice[] {
    if (this.#isRetired) return [];
    return [...this.#all.values()].map(({ notice }) => notice);
  }

  /** One that the journal held. */
  takeBack({ number, record, segment, entries, recent }: RecoveredMailbox, now: number): void {
    const copy = this.#add(number, record, recent);
    copy.segment = segment;
    copy.silentSince = now;
    for (const entry of entries) {
      this.#journal!.holds(entry);
      copy.byOffset.set(entry.offset, entry);
    }
  }

  /** A home begins, or goes on, to send, as the sender `home`. Returns the handle; null: there is none, as it wished. Throws MAILBOX_UNAVAILABLE, LIMIT_REACHED. */
  begin({ record, keeps, takesOver = false, whole, isFresh = false }: CopyWish, home: number): number | null {
    let copy = this.#byName.get(nameOf(record));
    if (copy?.isKnownOn(record.disk) === false) {
      // Nobody has seen that node without its disk, or all were gone: only the copy has what was acked.
      this.#promote(copy);
      throw new FlowbusError('MAILBOX_UNAVAILABLE');
    }
    // The question may have come to another node than that of the whole copy.
    if (takesOver && copy?.notice.epoch !== whole) throw new FlowbusError('MAILBOX_UNAVAILABLE');
    if (keeps === null) {
      if (copy !== undefined) this.#end(copy);
      return null;
    }
    if (copy === undefined) {
      copy = this.#add(this.#port.allot(), record, new RecentIds(this.#ids));
      this.#port.announce([copy.notice], []);
    }
    copy.record = record;
    copy.silentSince = null;
    copy.home = home;
    copy.keep(keeps);
    copy.write();
    if (takesOver) this.#promote(copy, isFresh);
    return copy.notice.handle;
  }

  /** Somebody says where a mailbox lives, and with which epoch: its home may have another copy by now. */
  told({ notice }: MailboxRef): void {
    const copy = this.#byName.get(mailboxName('copy', notice.node, notice.name));
    if (copy === undefined || notice.epoch <= copy.record.epoch) return;
    if (copy.isKnownOn(notice.disk)) this.#end(copy);
    else this.#promote(copy);
  }

  /** A node is gone: its mailboxes go on here. */
  nodeGone(node: string): void {
    for (const copy of [...this.#all.values()]) if (copy.record.copyOf === node) this.#promote(copy);
  }

  /** The gateway is gone. The next one may not hear that a node is, where another has its name by then. */
  gatewayLost(now: number): void {
    for (const copy of this.#all.values()) copy.silentSince ??= now;
  }

  /** Now and then. */
  check(now: number): void {
    for (const copy of [...this.#all.values()])
      if (copy.silentSince !== null && now - copy.silentSince > SILENCE) this.#promote(copy);
  }

  #add(number: number, record: HomeRecord, recent: RecentIds): Copy {
    const notice: MailboxNotice = {
      handle: handleOf(this.#slot, number),
      name: nameOf(record),
      kind: 'copy',
      pattern: record.pattern,
      // So its home knows whether it is the one that it had.
      epoch: Date.now(),
      node: this.#node,
    };
    const copy = new Copy(this.#journal!, number, notice, record, recent);
    this.#all.set(number, copy);
    this.#byName.set(notice.name, copy);
    return copy;
  }

  #promote(copy: Copy, isFresh = false): void {
    this.#all.delete(copy.number);
    this.#byName.delete(copy.notice.name);
    this.#port.promote(copy, isFresh);
  }

  #end(copy: Copy): void {
    this.#all.delete(copy.number);
    this.#byName.delete(copy.notice.name);
    for (const entry of copy.byOffset.values()) this.#journal!.released(entry);
    copy.recent.clear();
    this.#journal!.closed(copy.number);
    this.#port.announce([], [copy.notice.handle]);
  }
}

function nameOf({ copyOf, name }: HomeRecord): string {
  return mailboxName('copy', copyOf!, name);
}
