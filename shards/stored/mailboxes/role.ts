/** The roles of a home, and the changes between them. replication/README.md draws them. */

export type RoleName =
  | 'restoring'
  | 'serving'
  | 'draining'
  | 'awaitingCopy'
  | 'handingOver'
  | 'merging'
  | 'superseded'
  | 'removed'
  | 'merged'
  | 'replaced';

export interface Role {
  readonly name: RoleName;
  /** The roles that may follow. */
  readonly next: readonly RoleName[];
  /** It accepts assured messages and the events of tasks. */
  readonly takesWrites: boolean;
  /** It hands out no jobs, because they are about to belong to another home. */
  readonly holdsJobs: boolean;
  /** Another home of the same name ranks higher, and gets the remaining messages. */
  readonly isOutranked: boolean;
  /** Another node has all acked messages, and has taken over or was asked to. */
  readonly hasSuccessor: boolean;
  /** No table lists it any more. */
  readonly isClosed: boolean;
}

type Trait = Exclude<keyof Role, 'name' | 'next' | 'isClosed'>;

function role(name: RoleName, traits: readonly Trait[], next: readonly RoleName[]): Role {
  return {
    name,
    next,
    takesWrites: traits.includes('takesWrites'),
    holdsJobs: traits.includes('holdsJobs'),
    isOutranked: traits.includes('isOutranked'),
    hasSuccessor: traits.includes('hasSuccessor'),
    isClosed: next.length === 0,
  };
}

export const Role: Readonly<Record<RoleName, Role>> = {
  /** It was a copy, and still loads its messages or waits for a vote. No table lists it yet. */
  restoring: role('restoring', [], ['serving', 'superseded']),
  serving: role('serving', ['takesWrites'], ['draining', 'merging', 'superseded', 'removed']),
  /** It is about to move, and waits for the acks of its consumers. */
  draining: role(
    'draining',
    ['takesWrites', 'holdsJobs'],
    ['serving', 'awaitingCopy', 'handingOver', 'merging', 'superseded', 'removed'],
  ),
  /** It is ready to move, and refuses new messages so that its copy can confirm the last ones. */
  awaitingCopy: role(
    'awaitingCopy',
    ['holdsJobs'],
    ['serving', 'draining', 'handingOver', 'merging', 'superseded', 'removed'],
  ),
  /** It has asked its copy to take over. */
  handingOver: role(
    'handingOver',
    ['holdsJobs', 'hasSuccessor'],
    ['serving', 'draining', 'superseded', 'removed'],
  ),
  /** The other home may lack its messages, as after a partition. So it sends them all. */
  merging: role('merging', ['isOutranked'], ['serving', 'superseded', 'merged']),
  /** Its copy has taken over, or it has lost a vote. */
  superseded: role(
    'superseded',
    ['isOutranked', 'holdsJobs', 'hasSuccessor'],
    ['handingOver', 'merging', 'replaced'],
  ),
  /** The mailbox has ended with it. Messages that were on their way become dead letters, like all others. */
  removed: role('removed', ['takesWrites'], []),
  merged: role('merged', ['isOutranked'], []),
  replaced: role('replaced', ['isOutranked', 'holdsJobs', 'hasSuccessor'], []),
};

/** The role in which a home of this role closes. */
export function closedRole({ isOutranked, hasSuccessor }: Role): Role {
  if (!isOutranked) return Role.removed;
  return hasSuccessor ? Role.replaced : Role.merged;
}

export interface RoleChange {
  readonly mailbox: string;
  readonly epoch: number;
  readonly from: RoleName | 'copy';
  readonly to: RoleName;
  readonly cause: string;
}

export function isPossible({ from, to }: RoleChange): boolean {
  return from === 'copy' ? to === 'restoring' : Role[from].next.includes(to);
}

/** For shards without a log, as in tests and simulations. A real shard logs the change, and goes on. */
export function assertPossible(change: RoleChange): void {
  if (!isPossible(change))
    throw new Error(`A home cannot change its role like this: ${JSON.stringify(change)}`);
}
