/** Votes for this node: connects its ballots with the shards, the other nodes and the disk. */
import { type ControlMessage, encodeControlMessage } from '../../../live/control/messages.js';
import { type Member, membersOf, type Placement, quorumOf } from '../../../live/control/placement.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import type { Peer } from '../../../live/routing/peer.js';
import type { VoterMessage } from '../node-messages.js';
import { type BallotListener, type BallotMessage, Ballots } from './ballots.js';
import { VoteFile } from './vote-file.js';

/** The most messages that wait for a flush. */
const MAX_WAITING = 1_000_000;

/** Drops the message if the member has no connection. */
type Tell = (to: Member, message: VoterMessage) => void;

export class Voter implements BallotListener {
  readonly file: VoteFile;
  readonly #exchange: Exchange;
  readonly #ballots: Ballots;
  readonly #tell: Tell;
  /** The messages that wait for the next flush. */
  #outbox: (() => void)[] = [];
  #isFlushing = false;

  constructor(exchange: Exchange, self: Member, dataDir: string, tell: Tell) {
    this.file = new VoteFile(dataDir);
    this.#exchange = exchange;
    this.#ballots = new Ballots(self, this.file, this);
    this.#tell = tell;
  }

  fromShard(
    peer: Peer,
    message: ControlMessage & { t: 'propose' | 'confirm' },
    lost: readonly Member[],
  ): void {
    if (message.t === 'propose') this.#ballots.propose(message.placement, message.wish, lost);
    else this.#confirm(peer.slot, message.ref, message.placement, lost);
  }

  fromNode(from: Member, message: VoterMessage): void {
    if (message.t === 'ballot') this.#ballots.heard(from, message);
    else if (message.t === 'confirmed') this.#confirmed(message.slot, message.ref);
    else {
      const { slot, ref, placement } = message;
      const vote = this.#ballots.voteOn(placement);
      if (vote.placement.epoch > placement.epoch) this.send(from, { step: 'decided', ...vote });
      else if (vote.accepted === undefined) this.#tell(from, { t: 'confirmed', slot, ref });
    }
  }

  /** A successor needs two members that accept it. So there is none while two have accepted nothing. */
  #confirm(slot: number, ref: number, placement: Placement, lost: readonly Member[]): void {
    const vote = this.#ballots.voteOn(placement);
    // With reference 0 the shard gets no confirmation, but still learns of a successor.
    const question = { t: 'confirm', slot, ref: vote.accepted === undefined ? ref : 0, placement } as const;
    if (vote.placement.epoch > placement.epoch) this.decided(vote.placement);
    else {
      if (placement.witness === null || quorumOf(placement, lost) === 1) this.#confirmed(slot, question.ref);
      for (const member of membersOf(placement)) this.#tell(member, question);
    }
  }

  #confirmed(slot: number, ref: number): void {
    this.#exchange.peers[slot]?.tell(encodeControlMessage({ t: 'confirmed', ref }));
  }

  send(to: Member, message: BallotMessage): void {
    this.#afterFlush(() => this.#tell(to, { t: 'ballot', ...message }));
  }

  decided(placement: Placement): void {
    this.#afterFlush(() => {
      const bytes = encodeControlMessage({ t: 'placed', placement });
      for (const peer of this.#exchange.peers) peer?.tell(bytes);
    });
  }

  #afterFlush(send: () => void): void {
    // Proposers repeat their messages, so some may be dropped while the disk hangs.
    if (this.#outbox.length < MAX_WAITING) this.#outbox.push(send);
    this.#exchange.cycle.unsettle();
  }

  /** Called at the end of a cycle. A node whose disk refuses its votes stays silent. */
  flush(): void {
    const outbox = this.#outbox;
    if (outbox.length === 0 || this.#isFlushing) return;
    this.#outbox = [];
    this.#isFlushing = true;
    void this.file.flush().then((isSafe) => {
      this.#isFlushing = false;
      if (isSafe) for (const send of outbox) send();
      this.#exchange.tick();
    });
  }
}
