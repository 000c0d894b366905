/**
 * The mailboxes that live on other nodes. Local shards see them as mailboxes of the gateway. Each has a local
 * handle in the gateway's slot, which maps to a node and a handle on that node. A mailbox stays known while
 * its node may come back, so that nobody creates it a second time.
 */
import { LargeMap } from '../../../lib/large-map.js';
import { handleOf, MAX_MAILBOX_NUMBER, type MailboxNotice } from '../../live/control/mailbox-notice.js';

/** After this long without a connection (ms), a node's mailboxes are forgotten and may be created elsewhere. */
const GIVEN_UP_AFTER = 3_600_000;

/** Of the 24 bits in a handle's number, this many count mailboxes. */
const COUNT_BITS = 17;
const COUNT_MASK = 2 ** COUNT_BITS - 1;

/** The limit on known mailboxes. It keeps one handle free for a consumer that asks for a new mailbox. */
export const MAX_KNOWN: number = COUNT_MASK - 1;

/** Where a mailbox lives. */
export interface ForeignLocation {
  readonly node: string;
  /** The handle on that node. */
  readonly handle: number;
  /** The `KnownNode.round` in which the mailbox was last reported. */
  readonly round: number;
  /** The `KnownNode.life` in which its own node reported the mailbox, or -1 if only another node did. */
  readonly life: number;
}

/** A mailbox that its node no longer lists, by its handle there and its local one. */
export interface Unlisted {
  readonly there: number;
  readonly here: number;
}

/** The facts that another node has reported about its mailboxes. */
class KnownNode {
  /** Maps the node's handles to local handles. */
  readonly handles = new LargeMap<number, number>();
  /** How often the node has started a complete list of its mailboxes. */
  round = 0;
  /**
   * How often the node was given up. It may return without its disk and reuse handles for other mailboxes.
   */
  life = 0;
  /** The node has sent a complete list on the current connection. */
  isComplete = false;
  /** The node keeps a journal, so mailboxes may be created there. */
  hosts = false;
  /** The node has shut down and has no dead letters. */
  hasNoLetters = false;
  /** When the connection was lost (monotonic ms), or null while there is a connection. */
  awaySince: number | null = null;
  /** The node was given up before it returned. A copy may be about to replace a mailbox that it now lacks. */
  wasGivenUp = false;
  /** The node is silent. A node that starts now can learn of its mailboxes only from others. */
  isSilent = false;
}

export class ForeignMailboxes {
  readonly #slot: number;
  /**
   * The remaining bits of a handle's number hold the gateway's incarnation. A restarted gateway thus never
   * reuses a handle that a shard may still know.
   */
  readonly #incarnationBits: number;
  #last = 0;
  /** Keyed by local handle. */
  readonly #locations = new LargeMap<number, ForeignLocation>();
  readonly #nodes = new Map<string, KnownNode>();

  constructor(slot: number, incarnation: number) {
    this.#slot = slot;
    this.#incarnationBits = (incarnation << COUNT_BITS) & MAX_MAILBOX_NUMBER;
  }

  location(handle: number): ForeignLocation | undefined {
    return this.#locations.get(handle);
  }

  /** Lists the locations with their local handles. */
  locations(): Iterable<[number, ForeignLocation]> {
    return this.#locations;
  }

  /** Returns where to send messages for a mailbox, or undefined if its node has not confirmed the handle. */
  reachable(handle: number): ForeignLocation | undefined {
    const location = this.#locations.get(handle);
    return location !== undefined && location.life === this.#nodes.get(location.node)?.life
      ? location
      : undefined;
  }

  /** Returns the local handle for a handle of that node. */
  known(node: string, handle: number): number | undefined {
    return this.#nodes.get(node)?.handles.get(handle);
  }

  /** The handles of that node, each with its local handle. */
  handlesOf(node: string): Iterable<[there: number, here: number]> {
    return this.#nodes.get(node)?.handles ?? [];
  }

  /** Returns an unused handle. MAX_KNOWN guarantees that one exists. */
  allot(): number {
    do this.#last = (this.#last + 1) & COUNT_MASK;
    while (this.#last === 0 || this.#locations.has(handleOf(this.#slot, this.#incarnationBits | this.#last)));
    return handleOf(this.#slot, this.#incarnationBits | this.#last);
  }

  /**
   * Registers a mailbox of `node`, and returns the notice for the local shards. `isSecondHand` means that the
   * report did not come from `node` itself.
   */
  learn(node: string, notice: MailboxNotice, isSecondHand = false): MailboxNotice {
    const known = this.#nodeOf(node);
    const handle = known.handles.get(notice.handle) ?? this.allot();
    known.handles.set(notice.handle, handle);
    this.#locations.set(handle, {
      node,
      handle: notice.handle,
      round: known.round,
      life: isSecondHand ? -1 : known.life,
    });
    return { ...notice, handle, node };
  }

  /** Forgets a mailbox of that node, and returns its local handle. */
  forget(node: string, handle: number): number | undefined {
    const known = this.#nodes.get(node);
    const here = known?.handles.get(handle);
    if (known === undefined || here === undefined) return undefined;
    known.handles.delete(handle);
    this.#locations.delete(here);
    return here;
  }

  /** The node starts a complete list of its mailboxes. */
  begin(node: string): void {
    const known = this.#nodeOf(node);
    known.round++;
    known.awaySince = null;
  }

  /**
   * The node has ended its complete list. Each stride looks at one mailbox. It forgets an unlisted mailbox and
   * yields its handles, or yields null for a listed one.
   */
  end(node: string): Iterable<Unlisted | null> {
    const known = this.#nodeOf(node);
    known.isComplete = true;
    known.wasGivenUp = false;
    return this.#forgetBefore(node, known, known.round);
  }

  *#forgetBefore(node: string, { handles }: KnownNode, round: number): Generator<Unlisted | null> {
    for (const [there, here] of handles)
      yield this.#locations.get(here)!.round < round ? { there, here: this.forget(node, there)! } : null;
  }

  /** Whether all mailboxes of that node are known. */
  knowsAll(node: string): boolean {
    return this.#nodes.get(node)?.isComplete ?? false;
  }

  away(node: string, now: number): void {
    const known = this.#nodeOf(node);
    known.isComplete = false;
    known.awaySince ??= now;
  }

  /**
   * Called periodically. Forgets nodes that were away too long, and yields their mailboxes' local handles. A
   * mailbox that `stays` yields null, and its node gets the same time again.
   */
  *check(now: number, stays: (handle: number) => boolean): Generator<number | null> {
    for (const [node, known] of this.#nodes) {
      const isOver = (): boolean => known.awaySince !== null && now - known.awaySince >= GIVEN_UP_AFTER;
      for (const [there, here] of known.handles) {
        if (!isOver()) break;
        yield stays(here) ? null : this.forget(node, there)!;
      }
      if (!isOver()) continue;
      if (known.handles.size === 0) this.#nodes.delete(node);
      else known.awaySince = now;
    }
  }

  giveUp(node: string): void {
    const known = this.#nodes.get(node);
    if (known === undefined) return;
    known.wasGivenUp = true;
    known.life++;
  }

  wasGivenUp(node: string): boolean {
    return this.#nodes.get(node)?.wasGivenUp ?? false;
  }

  setSilent(node: string, is: boolean): void {
    const known = this.#nodes.get(node);
    if (known !== undefined) known.isSilent = is;
  }

  /** Yields the local handles of all mailboxes whose node is disconnected or silent. */
  *absent(): Generator<number> {
    for (const { awaySince, isSilent, handles } of this.#nodes.values())
      if (awaySince !== null || isSilent) yield* handles.values();
  }

  /** Returns how long the node has had no connection (ms), or null if it is connected and not silent. */
  absence(node: string, now: number): number | null {
    const { awaySince, isSilent } = this.#nodeOf(node);
    if (awaySince !== null) return Math.max(0, Math.floor(now - awaySince));
    return isSilent ? 0 : null;
  }

  setHosts(node: string, hosts: boolean): void {
    this.#nodeOf(node).hosts = hosts;
  }

  /** Whether mailboxes may be created on that node. */
  hosts(node: string): boolean {
    return this.#nodes.get(node)?.hosts ?? false;
  }

  /** Records whether the node has shut down without dead letters. */
  setNoLetters(node: string, is: boolean): void {
    this.#nodeOf(node).hasNoLetters = is;
  }

  hasNoLetters(node: string): boolean {
    return this.#nodes.get(node)?.hasNoLetters ?? false;
  }

  /** Whether the node is known, and has no known mailbox. */
  isEmpty(node: string): boolean {
    return this.#nodes.get(node)?.handles.size === 0;
  }

  #nodeOf(node: string): KnownNode {
    let known = this.#nodes.get(node);
    if (known === undefined) {
      known = new KnownNode();
      this.#nodes.set(node, known);
    }
    return known;
  }
}
