/**
 * Decides the next placement of a mailbox by single-decree Paxos (Lamport, 1998) among the members of its present one.
 * The proposer is an acceptor too, so one more member makes a majority.
 *
 * A proposal keeps every acked message, because of what the shard has done before: see replication/placements.ts.
 */
import {
  isAmong,
  type Member,
  membersOf,
  type Placement,
  quorumOf,
} from '../../../live/control/placement.js';

/** A member's stored state for one mailbox. It has none before the first ballot. */
export interface Vote {
  /** The latest placement that it knows to have won. The other fields concern the next one. */
  readonly placement: Placement;
  /** It refuses lower ballots. */
  readonly promised: number;
  readonly accepted?: Accepted | undefined;
  /** It proposes this in the ballot `promised`, unless an earlier proposal turns up. */
  readonly wish?: Placement;
}

export interface Accepted {
  readonly ballot: number;
  readonly proposal: Placement;
}

export const BALLOT_STEPS = ['prepare', 'promise', 'refuse', 'accept', 'decided'] as const;

/** Each message carries its sender's vote. */
export interface BallotMessage extends Omit<Vote, 'wish'> {
  readonly step: (typeof BALLOT_STEPS)[number];
}

/** Neither call may take effect before the disk has all votes that were set. */
export interface BallotListener {
  send(to: Member, message: BallotMessage): void;
  decided(placement: Placement): void;
}

/** By the id of the mailbox. */
export interface Votes {
  get(id: string): Vote | undefined;
  set(id: string, vote: Vote): void;
}

export class Ballots {
  readonly #self: Member;
  readonly #votes: Votes;
  readonly #listener: BallotListener;

  constructor(self: Member, votes: Votes, listener: BallotListener) {
    this.#self = self;
    this.#votes = votes;
    this.#listener = listener;
  }

  /** Opens a ballot. If nothing is decided, the caller tries again after a random pause. */
  propose(base: Placement, wish: Placement, lost: readonly Member[]): void {
    const role = [base.home, base.copy].findIndex((member) => isAmong(this.#self, [member]));
    const vote = this.voteOn(base);
    if (vote.placement.epoch > base.epoch) this.#listener.decided(vote.placement);
    else if (role < 0) return;
    else if (quorumOf(base, lost) === 1) this.#decide(wish);
    else {
      // The home has the odd ballots, and the copy the even ones.
      const promised = vote.promised + (vote.promised % 2 === role ? 1 : 2);
      this.#tellOthers('prepare', this.#store({ ...vote, promised, wish }));
    }
  }

  /** Messages may come late, twice or never. */
  heard(from: Member, message: BallotMessage): void {
    const { step, placement } = message;
    const vote = this.voteOn(placement);
    const members = membersOf(placement);
    if (step === 'decided') this.#decide(vote.placement);
    else if (vote.placement.epoch > placement.epoch) this.#tell(from, 'decided', vote);
    else if (isAmong(from, members) && isAmong(this.#self, members)) this.#heardInEpoch(from, message, vote);
  }

  #heardInEpoch(from: Member, { step, promised, accepted }: BallotMessage, vote: Vote): void {
    switch (step) {
      case 'prepare':
        if (promised < vote.promised) this.#tell(from, 'refuse', vote);
        else this.#tell(from, 'promise', this.#promise(vote, promised));
        break;
      case 'promise':
        if (promised === vote.promised) this.#choose(vote, accepted);
        break;
      case 'refuse':
        // The next own ballot then lies above the one that stood in the way.
        if (promised > vote.promised) this.#promise(vote, promised);
        break;
      case 'accept':
        // The sender has accepted the proposal, so this member makes the majority.
        if (promised >= vote.promised && accepted !== undefined)
          this.#tell(from, 'decided', this.#decide(accepted.proposal));
        break;
    }
  }

  /** This member's vote in the epoch of `placement`, or in a later one. */
  voteOn(placement: Placement): Vote {
    const vote = this.#votes.get(placement.id);
    return vote !== undefined && vote.placement.epoch >= placement.epoch ? vote : { placement, promised: 0 };
  }

  #promise({ placement, accepted }: Vote, promised: number): Vote {
    return this.#store({ placement, promised, accepted });
  }

  /** A proposal that either member has accepted may have won already, so the later one goes before the wish. */
  #choose({ placement, promised, accepted: own, wish }: Vote, other: Accepted | undefined): void {
    if (wish === undefined) return;
    const earlier = (other?.ballot ?? 0) > (own?.ballot ?? 0) ? other : own;
    const accepted = { ballot: promised, proposal: earlier?.proposal ?? wish };
    this.#tellOthers('accept', this.#store({ placement, promised, accepted }));
  }

  #decide(placement: Placement): Vote {
    const vote = this.#store(this.voteOn(placement));
    this.#listener.decided(placement);
    return vote;
  }

  #store(vote: Vote): Vote {
    const { id } = vote.placement;
    if (this.#votes.get(id) !== vote) this.#votes.set(id, vote);
    return vote;
  }

  #tellOthers(step: BallotMessage['step'], vote: Vote): void {
    for (const member of membersOf(vote.placement))
      if (!isAmong(this.#self, [member])) this.#tell(member, step, vote);
  }

  #tell(to: Member, step: BallotMessage['step'], { placement, promised, accepted }: Vote): void {
    this.#listener.send(to, { step, placement, promised, accepted });
  }
}
