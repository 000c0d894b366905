/**
 * Finds the choice that has most of the votes, in constant memory: each vote for another choice cancels one of the
 * leader's (Boyer and Moore). The leader has at least `lead` votes. A fraction `s` of all votes leads by at least `2s - 1`.
 */
export class MajorityVote<Choice> {
  leader: Choice | null = null;
  lead = 0;
  total = 0;

  add(choice: Choice): void {
    this.total++;
    if (this.lead === 0) this.leader = choice;
    this.lead += choice === this.leader ? 1 : -1;
  }

  /** Whether the leader has this fraction of the votes, if `against` further ones count for other choices. */
  hasFraction(fraction: number, against: number): boolean {
    return this.lead - against > (2 * fraction - 1) * (this.total + against);
  }

  /** Keeps only this fraction of the votes so far. */
  fade(kept: number): void {
    this.lead = Math.floor(this.lead * kept);
    this.total = Math.floor(this.total * kept);
  }
}
