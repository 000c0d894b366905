/** Keeps the links to this shard's tasks. A link's mark has its state, and its payload is its maker's identity. */
import { FlowbusError } from '../../../lib/errors.js';
import type { Body } from '../../../lib/wire/task.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { KeptTable, Row } from '../kept/kept-table.js';
import { NO_BODY } from '../life/messages.js';

/** Withdrawn links count towards both limits. The rest of a mailbox's bytes is left for its tasks. */
const MAX_PER_TASK = 1000;
const MAX_MAILBOX_FRACTION = 1 / 4;

export interface ShareState {
  readonly hash: string;
  readonly address: string;
  readonly createdAt: number;
  readonly owner: string;
  readonly expiresAt: number;
  /** The task's latest event when the link was made. Null if the link may not answer. */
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

interface Link extends Row<ShareState> {
  readonly first: ShareState;
  /** Set once the tombstone is journaled and replicated. Until then, a repeated withdrawal writes it again. */
  isSafelyWithdrawn?: true;
}

export class ShareStore extends KeptTable<Pick<ShareState, 'hash'>, ShareState, Link> {
  /** By the address of their task. */
  readonly #byTask = new Map<string, Set<Link>>();
  readonly #bytes = new WeakMap<Home, number>();

  protected keyOf({ hash }: ShareState): string {
    return hash;
  }

  protected create(home: Home, hash: string, first: ShareState): Link {
    const link = Object.assign(new Row<ShareState>(home, hash), { first });
    this.#byTask.getOrInsert(first.address, new Set()).add(link);
    return link;
  }

  protected takes({ stored }: Link, { isWithdrawn }: ShareState): boolean {
    return isWithdrawn ?? !stored?.state.isWithdrawn;
  }

  protected index({ home, stored }: Link, before: Link['stored']): number {
    this.#bytes.set(
      home,
      (this.#bytes.get(home) ?? 0) + (stored?.entry.size ?? 0) - (before?.entry.size ?? 0),
    );
    return stored?.state.expiresAt ?? 0;
  }

  protected override forget(link: Link): void {
    const links = this.#byTask.get(link.first.address)!;
    if (links.delete(link) && links.size === 0) this.#byTask.delete(link.first.address);
  }

  /** Null unless the link is valid now. */
  valid(home: Home, hash: string): Link['stored'] {
    const stored = this.find(home, { hash })?.stored;
    return stored && !stored.state.isWithdrawn && stored.state.expiresAt > Date.now() ? stored : null;
  }

  /** The valid links of a task, also those that are being stored. */
  linksOf(home: Home, address: string): ShareState[] {
    return [...(this.#byTask.get(address) ?? [])].flatMap(({ key, stored, first }) =>
      stored ? (this.valid(home, key)?.state ?? []) : first,
    );
  }

  /** A repeat keeps the first state. */
  add(home: Home, state: ShareState, maker: Body): Promise<void> {
    const link = this.open(home, state);
    const capacity = Math.min(home.mailbox.policy.maxBytes, home.mailbox.bytes + home.room);
    const isFull =
      this.#byTask.get(link.first.address)!.size > MAX_PER_TASK ||
      (this.#bytes.get(home) ?? 0) > capacity * MAX_MAILBOX_FRACTION;
    return this.change(link, async () => {
      const first = link.stored?.state ?? state;
      const isSame = (['address', 'owner', 'digest'] as const).every((name) => first[name] === state[name]);
      if (first.isWithdrawn || !isSame || (first.answersAfter === null) !== (state.answersAfter === null))
        throw new FlowbusError('BAD_OPTION', 'This secret was used before. Draw a new one for each link.');
      if (link.stored === null && isFull) throw new FlowbusError('TOO_MANY_LINKS');
      await this.put(link, first, maker, link.stored ? null : state.owner);
    });
  }

  /** Without a `hash`, it withdraws all links of the task. */
  async withdraw(home: Home, address: string, hash: string | undefined): Promise<void> {
    if (hash !== undefined && (this.find(home, { hash })?.first.address ?? address) !== address)
      throw new FlowbusError('BAD_OPTION', 'The link belongs to another task. Withdraw it there.');
    const links = [...(this.#byTask.get(address) ?? [])].filter(({ key }) => key === (hash ?? key));
    const withdraw = async (link: Link): Promise<void> => {
      if (link.stored === null || link.isSafelyWithdrawn) return;
      await this.put(link, { ...link.stored.state, isWithdrawn: true }, NO_BODY, null);
      link.isSafelyWithdrawn = true;
    };
    await Promise.all(links.map((link) => this.change(link, withdraw)));
  }
}
