/** Keeps the links to this shard's tasks. A link's mark has its state, and its payload is its maker's identity. */
import { FlowbusError } from '../../lib/errors.js';
import { Semaphore } from '../../lib/queues/semaphore.js';
import type { Body } from '../../lib/wire/task.js';
import { keptMarkOf } from '../../lib/wire/task-mark.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { notServedHere } from '../mailboxes/errors.js';
import type { Home } from '../mailboxes/home.js';
import { DeadlineHeap, type HeapItem } from '../queues/deadline-heap.js';
import { type Kept, KeptWriter } from '../tasks/kept-writer.js';
import { NO_BODY } from '../tasks/messages.js';
import type { KeptHooks, Tasks } from '../tasks/tasks.js';

/** Withdrawn links count towards both limits. The rest of a mailbox's bytes is left for its tasks. */
const MAX_PER_TASK = 1000;
const MAX_MAILBOX_FRACTION = 1 / 4;
const EXPIRED_PER_CHECK = 1024;

export interface ShareState {
  readonly hash: string;
  readonly address: string;
  readonly createdAt: number;
  readonly owner: string;
  readonly expiresAt: number;
  /** The task's latest step when the link was made. Null if the link may not answer. */
  readonly answersAfter: number | null;
  /** The question that was open then. */
  readonly question?: number | undefined;
  /** See `ShareCall`. */
  readonly digest?: number | undefined;
  readonly run?: string | undefined;
  readonly step?: string | undefined;
  /** A tombstone stays until the expiry, so that a node that returns cannot bring the link back. */
  readonly isWithdrawn?: true;
}

interface Link extends Kept, HeapItem {
  readonly hash: string;
  readonly address: string;
  readonly first: ShareState;
  readonly lock: Semaphore;
  stored: { readonly state: ShareState; readonly entry: MailboxEntry; readonly size: number } | null;
  /** Set once the tombstone is journaled and replicated. Until then, a repeated withdrawal writes it again. */
  isSafelyWithdrawn?: true;
}

class ShareIndex {
  readonly byHash = new Map<string, Link>();
  readonly byTask = new Map<string, Set<Link>>();
  bytes = 0;
}

export class ShareStore implements KeptHooks {
  readonly #byHome = new Map<Home, ShareIndex>();
  readonly #expiries = new DeadlineHeap<Link>();
  readonly #writer: KeptWriter;

  constructor(tasks: Tasks) {
    this.#writer = new KeptWriter(tasks);
  }

  /** Null unless the link is valid now. */
  find(home: Home, hash: string): Link['stored'] {
    const stored = this.#byHome.get(home)?.byHash.get(hash)?.stored;
    return stored && !stored.state.isWithdrawn && stored.state.expiresAt > Date.now() ? stored : null;
  }

  /** The valid links of a task, also those that are being stored. */
  linksOf(home: Home, address: string): ShareState[] {
    const links = [...(this.#byHome.get(home)?.byTask.get(address) ?? [])];
    return links.flatMap(({ hash, stored, first }) =>
      stored ? (this.find(home, hash)?.state ?? []) : first,
    );
  }

  /** A repeat keeps the first state. */
  async add(home: Home, state: ShareState, maker: Body): Promise<void> {
    const link = this.#getOrCreate(home, state);
    const { byTask, bytes } = this.#byHome.get(home)!;
    const capacity = Math.min(home.mailbox.policy.maxBytes, home.mailbox.bytes + home.room);
    const isFull = byTask.get(link.address)!.size > MAX_PER_TASK || bytes > capacity * MAX_MAILBOX_FRACTION;
    await this.#change(link, async () => {
      const first = link.stored?.state ?? state;
      const isSame = (['address', 'owner', 'digest'] as const).every((name) => first[name] === state[name]);
      if (first.isWithdrawn || !isSame || (first.answersAfter === null) !== (state.answersAfter === null))
        throw new FlowbusError('BAD_OPTION', 'This secret was used before. Draw a new one for each link.');
      if (link.stored === null && isFull) throw new FlowbusError('TOO_MANY_LINKS');
      await this.#write(link, first, maker);
    });
  }

  /** Without a `hash`, it withdraws all links of the task. */
  async withdraw(home: Home, address: string, hash: string | undefined): Promise<void> {
    const index = this.#byHome.get(home);
    if (hash !== undefined && (index?.byHash.get(hash)?.address ?? address) !== address)
      throw new FlowbusError('BAD_OPTION', 'The link belongs to another task. Withdraw it there.');
    const links = [...(index?.byTask.get(address) ?? [])].filter((link) => link.hash === (hash ?? link.hash));
    const withdraw = async (link: Link): Promise<void> => {
      if (link.stored === null || link.isSafelyWithdrawn) return;
      await this.#write(link, { ...link.stored.state, isWithdrawn: true }, NO_BODY);
      link.isSafelyWithdrawn = true;
    };
    await Promise.all(links.map((link) => this.#change(link, () => withdraw(link))));
  }

  entered(home: Home, entry: MailboxEntry): boolean {
    const state = keptMarkOf<ShareState>('link', entry.bytes, entry.start, entry.end);
    if (state === null) return false;
    const link = this.#getOrCreate(home, state);
    // The journal may yet refuse this message, so the one before it must stay.
    if (link.pendingWrite?.offset === entry.offset) link.pendingWrite.entry = entry;
    else if (link.stored?.state.isWithdrawn && !state.isWithdrawn) home.remove(entry);
    else this.#replace(link, { state, entry, size: entry.end - entry.start });
    return true;
  }

  close(home: Home): void {
    for (const link of this.#byHome.get(home)?.byHash.values() ?? []) this.#expiries.delete(link);
    this.#byHome.delete(home);
  }

  /** Call this periodically. */
  check(): void {
    for (let left = EXPIRED_PER_CHECK; left > 0 && this.#expiries.first < Date.now(); left--) {
      const link = this.#expiries.peek()!;
      this.#replace(link, null);
      this.#forgetIfUnused(link);
    }
  }

  #change(link: Link, change: () => Promise<void>): Promise<void> {
    return link.lock.run(change).finally(() => this.#forgetIfUnused(link));
  }

  #write(link: Link, state: ShareState, body: Body): Promise<void> {
    if (!this.#has(link)) throw notServedHere(link.home.notice.name);
    return this.#writer.write(link, { link: state }, body, link.stored ? null : state.owner, (entry) => {
      if (entry !== null && this.#has(link)) this.entered(link.home, entry);
    });
  }

  /** False once its mailbox has moved. */
  #has(link: Link): boolean {
    return this.#byHome.get(link.home)?.byHash.get(link.hash) === link;
  }

  #getOrCreate(home: Home, first: ShareState): Link {
    const { hash, address } = first;
    const index = this.#byHome.get(home) ?? new ShareIndex();
    const known = index.byHash.get(hash);
    if (known !== undefined) return known;
    const link = {
      home,
      hash,
      address,
      first,
      lock: new Semaphore(1),
      stored: null,
      pendingWrite: null,
      heapAt: -1,
    };
    this.#byHome.set(home, index);
    index.byHash.set(hash, link);
    index.byTask.getOrInsert(address, new Set()).add(link);
    return link;
  }

  #replace(link: Link, stored: Link['stored']): void {
    this.#byHome.get(link.home)!.bytes += (stored?.size ?? 0) - (link.stored?.size ?? 0);
    if (link.stored !== null) link.home.remove(link.stored.entry);
    link.stored = stored;
    this.#expiries.delete(link);
    if (stored !== null) this.#expiries.push(link, stored.state.expiresAt);
  }

  #forgetIfUnused(link: Link): void {
    if (link.stored !== null || link.lock.count > 0 || !this.#has(link)) return;
    const { byHash, byTask } = this.#byHome.get(link.home)!;
    byHash.delete(link.hash);
    byTask.get(link.address)!.delete(link);
    if (byTask.get(link.address)!.size === 0) byTask.delete(link.address);
  }
}
