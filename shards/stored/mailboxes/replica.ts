/** The state of a mailbox's copy on another node, as its home sees it. `Replication` drives these objects. */

import { EntryState, type MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { addRange, gapsOf, isInRanges, type OffsetRange } from '../mailbox-queue/offset-index.js';
import { CopyStage } from './copy-stage.js';
import type { Home } from './home.js';
import type { MailboxRef } from './mailbox-ref.js';
import type { PendingWrite } from './pending-write.js';
import { Role } from './role.js';

/** The most runs of offsets in one request. */
const MAX_RUNS = 500;

/** The outcome of a home's attempt to turn a standby into its copy. After a failed one, it fills a new copy. */
export type Claim =
  | { readonly state: 'failed' }
  | {
      readonly state: 'sealed';
      readonly node: string;
      readonly seal: string;
      /** The messages that need not be sent. */
      readonly has: readonly OffsetRange[];
      readonly hasRepeats: boolean;
    };

/** The messages sent to a copy, from its node's answer until a message fails to arrive. */
export class CopyStream {
  /**
   * The messages that the copy may lack: first the mailbox's, then the held ones. New messages join a part
   * until it is over.
   */
  readonly entries: Iterator<MailboxEntry>;
  part: 'mailbox' | 'held' | 'over' = 'mailbox';
  /** The offset of the last held message that `entries` has yielded. */
  lastHeld = 0;
  inTransit = 0;
  /** A chore is sending `entries`. */
  isSending = false;

  constructor(replica: MailboxReplica) {
    this.entries = this.#walk(replica);
  }

  *#walk({ home, held, awaitsVote, claimed }: MailboxReplica): Generator<MailboxEntry> {
    for (const [from, to] of gapsOf(claimed)) yield* home.mailbox.entries(from, to);
    this.part = 'held';
    if (awaitsVote) return;
    for (const entry of held.keys()) {
      this.lastHeld = entry.offset;
      yield entry;
    }
    this.part = 'over';
  }
}

/** A duplicate publish whose original may not be copied yet. It waits for all offsets under `below`. */
interface Waiting {
  readonly pendingWrite: PendingWrite;
  readonly below: number;
}

export interface ReplicaListener {
  /** The replicas of the shard that have offsets in `gone`. */
  readonly withGone: Set<MailboxReplica>;
  changed(replica: MailboxReplica, from: CopyStage): void;
}

export class MailboxReplica {
  readonly home: Home;
  readonly #listener: ReplicaListener;
  #stage = CopyStage.lacking;
  #stream: CopyStream | null = null;
  #request = 0;
  /** The copy, or null if there is none yet. */
  place: MailboxRef | null = null;
  /** Tells this copy from all others that the shard has had, see `MailboxEntry.copiedTo`. */
  copyId = -1;
  /** The messages that the copy has had as a standby. Their `copiedTo` does not say so. */
  claimed: readonly OffsetRange[] = [];
  /** From the end of the stage `claiming` until the next answer. */
  claim: Claim | null = null;
  /** The copy was a standby, and may have got a message before that was flagged as a repeat. */
  lacksRepeatFlags = false;
  /** A message or a consumer has arrived since the last request. */
  isWanted = false;
  /** The home acks nothing more before its next placement, so held messages are not sent. See placements.ts. */
  awaitsVote: boolean;
  /** After a restart, the mailbox may have messages that never reached the copy. Nobody may rely on those yet. */
  hasUncopied: boolean;
  /** Another home may have taken over, so this one hands out no jobs. */
  isInDoubt: boolean;
  /** Both keepers are damaged, and the copy has got the home's messages. It has until then (monotonic ms) to take over. */
  yieldsUntil = 0;
  /** Since when the copy is not whole, or the time of the last vote if that is later (monotonic ms). */
  brokenSince: number;
  askedAt = Number.NEGATIVE_INFINITY;
  /** When the copy last answered or was sent a message while idle. */
  heardAt: number;
  /**
   * How often a node has lost the copy since it was last whole and idle. The first loses it by leaving a request or
   * message unanswered for `failoverAfter`. Each next node gets twice as long.
   */
  avoided = 0;
  /** See `CopyRequest.avoid`. */
  avoid: string | null = null;
  /** See `CopyRequest.prefer`. It counts until the copy is whole. */
  prefer: string | null = null;
  /**
   * Journaled messages that enter the mailbox once the copy has them, oldest first, each with its waiting
   * write.
   */
  readonly held: Map<MailboxEntry, PendingWrite | null> = new Map();
  /** Bounded by the pending assured publishes of all shards. */
  waiting: Waiting[] = [];
  /** A chore is refusing the publishes that wait. */
  isRefusing = false;
  /**
   * Once the copy is whole the mailbox's epoch rises by this much, which ends all earlier copies. Each new copy adds
   * 1, because a copy that was given up half filled already has the epoch that was planned for it. With a
   * placement it stays 0, because only a vote raises the epoch.
   */
  rise: number;
  /** The requests since it was last whole that have brought no usable answer. Each may have made a stray copy. */
  unanswered = 0;
  /** Messages sent to the copy that the journal here then refused. Each stays only until the copy answers. */
  readonly refused = new Set<MailboxEntry>();
  /** Removed messages that the copy does not know about yet, as pairs of first offset and count. */
  readonly gone: number[] = [];
  /** Callbacks that wait for a whole copy. */
  ready: (() => void)[] = [];

  constructor(home: Home, now: number, wasThere: boolean, listener: ReplicaListener) {
    this.home = home;
    this.#listener = listener;
    this.brokenSince = now;
    this.heardAt = now;
    const { placement } = home.notice;
    this.rise = wasThere && placement === undefined ? 1 : 0;
    this.awaitsVote = wasThere && placement !== undefined;
    // A candidate wins only with a copy of all that it has.
    this.hasUncopied = this.awaitsVote && home.role !== Role.restoring;
    this.isInDoubt = placement?.witness != null;
  }

  get stage(): CopyStage {
    return this.#stage;
  }

  get isWhole(): boolean {
    return this.#stage.isWhole;
  }

  /** Null unless the stage has a stream. Each fill begins a new one. */
  get stream(): CopyStream | null {
    return this.#stream;
  }

  /** The reference of the request whose answer counts. It is 0 unless the stage has a request. */
  get request(): number {
    return this.#request;
  }

  become(stage: CopyStage): void {
    const from = this.#stage;
    if (stage === from) return;
    this.#stage = stage;
    if (!stage.hasRequest) this.#request = 0;
    if (!stage.hasStream) this.#stream = null;
    else if (stage === CopyStage.filling) this.#stream = new CopyStream(this);
    this.#listener.changed(this, from);
  }

  /** A whole copy is only ever asked to take over. */
  beginRequest(ref: number): void {
    this.become(this.isWhole ? CopyStage.takingOver : CopyStage.asking);
    this.#request = ref;
  }

  /** The open request, if there is one, leads to no fill. */
  endRequest(): void {
    if (this.#stage.hasRequest) this.become(this.isWhole ? CopyStage.whole : CopyStage.lacking);
  }

  /** Whether a publisher, a consumer or a held message waits for the copy. */
  get isAwaited(): boolean {
    const { mailbox, consumers } = this.home;
    const holdsJobsBack = this.isInDoubt && mailbox.waiting > 0 && consumers.size > 0;
    return this.isWanted || this.held.size > 0 || this.ready.length > 0 || holdsJobsBack;
  }

  endDoubt(): void {
    if (this.isInDoubt) this.home.onDue();
    this.isInDoubt = false;
  }

  /**
   * Withdraws a held message that the journal refused. If the copy confirms it, the copy is told to forget
   * it.
   */
  withdraw(entry: MailboxEntry): void {
    const pendingWrite = this.held.get(entry) ?? null;
    this.held.delete(entry);
    entry.state = EntryState.gone;
    const { stream } = this;
    if (stream !== null && (stream.part === 'over' || entry.offset <= stream.lastHeld))
      this.refused.add(entry);
    if (pendingWrite !== null) pendingWrite.awaits--;
  }

  /**
   * Queues a finished message for removal from the copy. An incomplete copy is always told, because an
   * earlier stream may have brought it there unconfirmed.
   */
  left(entry: MailboxEntry): void {
    if (!this.isWhole || this.isCopied(entry)) this.remove(entry.offset);
  }

  isCopied({ offset, copiedTo }: MailboxEntry): boolean {
    return copiedTo === this.copyId || isInRanges(this.claimed, offset);
  }

  /** Queues the message at `offset` for removal from the copy. */
  remove(offset: number): void {
    this.#listener.withGone.add(this);
    const { gone } = this;
    const last = gone.length - 2;
    if (last >= 0 && gone[last] + gone[last + 1] === offset) gone[last + 1]++;
    else gone.push(offset, 1);
  }

  /**
   * The offsets that the copy should keep, see `CopyRequest.keeps`. Gaps beyond `MAX_RUNS` are closed.
   *
   * Held messages are included. The copy may know their ids, so it would count a retry as stored. Refused
   * messages are included too, because the copy needs a message to find the id that it must forget.
   */
  keeps(): number[] {
    const held = this.#heldRanges();
    const refused = Array.from(this.refused, ({ offset }): OffsetRange => [offset, offset + 1]);
    const all = [...this.home.mailbox.ranges(MAX_RUNS), ...held, ...refused].sort((a, b) => a[0] - b[0]);
    const ranges: OffsetRange[] = [];
    for (const [from, to] of all) addRange(ranges, ranges.length < MAX_RUNS ? from : 0, to);
    return ranges.flatMap(([from, to], i) => [from - (i === 0 ? 0 : ranges[i - 1][1]), to - from]);
  }

  #heldRanges(): OffsetRange[] {
    const { nextOffset } = this.home.mailbox;
    const ranges: OffsetRange[] = [];
    let left = this.held.size;
    for (const { offset } of this.held.keys()) {
      // Usually all newer messages are held too, and there may be 100,000.
      const end = offset + left === nextOffset ? nextOffset : offset + 1;
      addRange(ranges, offset, end);
      if (end === nextOffset) break;
      left--;
    }
    return ranges;
  }
}
