/** The places of answers, notes, sleeps and subtasks among the checkpoints, for those that ended beside other work. */

/** Names a wait, and the checkpoint that the handler had got last before its end. */
export type WaitEnd = readonly [wait: string, after: number];

/** A place among the ends of waits that holds up no result. */
export const BEFORE_ALL = -1;
/** A task has fewer waits than this. So the places of those between two checkpoints are fractions. */
const MAX_ENDS = 2 ** 16;

export class WaitEnds {
  readonly places = new Map<string, number>();
  /** They are stored together, before the handler begins anything new. */
  readonly unstored: WaitEnd[] = [];

  /** Takes an end that an earlier run has stored. */
  restore([wait, after]: WaitEnd): void {
    this.places.set(wait, after + (this.places.size + 1) / MAX_ENDS);
  }

  /** `last` is the place of the result before it. */
  add(wait: string, last: number): void {
    const end = [wait, Math.floor(last)] as const;
    this.restore(end);
    this.unstored.push(end);
  }
}
