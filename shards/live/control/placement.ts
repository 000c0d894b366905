/**
 * Says which three nodes keep a mailbox with `replicas: 2`. A majority of them decides each change, see
 * cluster/voting/.
 */
import type { Site } from './sites.js';

/** A node with one data directory. The same node with an empty disk is another member. */
export type Member = string;

export interface Placement {
  readonly name: string;
  /** Tells the mailbox from others that had its name, or got it behind a partition. An older one sorts first. */
  readonly id: string;
  readonly epoch: number;
  readonly home: Member;
  readonly copy: Member;
  /** It votes, and takes no part in an ack. Null if there was no third node. */
  readonly witness: Member | null;
  /** The two sets of messages that count. Their nodes may also have outdated or half-filled ones. */
  readonly homeStore: string;
  readonly copyStore: string;
  /** For each of the two: its `Reach.damagedAt` when it last had all messages. Missing if neither ever found damage. */
  readonly wholeAt?: Readonly<Record<Keeper, number>> | undefined;
}

/** The two members that keep a mailbox's messages. */
export type Keeper = 'home' | 'copy';

/** The other nodes as the gateway sees them. Only `lost` changes the outcome of a vote. The rest says when to act. */
export interface Reach {
  /** This node first, and then the members that have a connection with it and are not suspect. */
  readonly present: readonly Member[];
  /** The members that are not present because they are suspect. Their connections still keep live messages. */
  readonly suspects: readonly Member[];
  /** The present members that cannot store, and give up their mailboxes and copies. They still vote if they can. */
  readonly sick: readonly Member[];
  /** The other present members that take new work. */
  readonly hosts: readonly Member[];
  /** The hosts that are well. Any other member may have mailboxes and copies that it does not list. */
  readonly listsAll?: readonly Member[];
  /** Where the present members run. */
  readonly sites?: Readonly<Record<Member, Site>>;
  /** By disk: when this node and the connected members last found damage. Only those that ever did are listed. */
  readonly damagedAt?: Readonly<Record<string, number>>;
  /** The nodes whose connection may come back soon. Null while that holds for any node. */
  readonly awaited: readonly string[] | null;
  /** The members that an operator has declared lost. */
  readonly lost: readonly Member[];
  /** Every node with a data directory votes, so mailboxes get their first placement. */
  readonly allVote: boolean;
  /** Every known node with a data directory has listed its mailboxes. */
  readonly hearsAll: boolean;
  /** This node gives its work away, because of a broken connection. */
  readonly stepsDown: boolean;
  /** Why agents should use another node, or null. */
  readonly trouble: string | null;
}

export const NO_REACH: Reach = {
  present: [],
  suspects: [],
  sick: [],
  hosts: [],
  awaited: null,
  lost: [],
  allVote: false,
  hearsAll: false,
  stepsDown: false,
  trouble: null,
};

/** Every engine keeps the placement of every mailbox, so a member has only this much of its disk's id. */
const DISK_DIGITS = 8;

export function memberOf(node: string, disk: string): Member {
  return `${node}/${disk.slice(0, DISK_DIGITS)}`;
}

export function nodeOf(member: Member): string {
  return member.slice(0, member.lastIndexOf('/'));
}

export function diskIn(member: Member): string {
  return member.slice(-DISK_DIGITS);
}

/** A vote belongs to a disk, so a node that gets another name keeps it. */
export function isAmong(member: Member, members: readonly Member[]): boolean {
  const disk = diskIn(member);
  return members.some((other) => diskIn(other) === disk);
}

export function damagedAt(member: Member, reach: Reach): number {
  return reach.damagedAt?.[diskIn(member)] ?? 0;
}

/** Whether the keeper has found damage since this placement was proposed. It may then lack acked messages. */
export function isDamaged(placement: Placement, keeper: Keeper, reach: Reach): boolean {
  return damagedAt(placement[keeper], reach) > (placement.wholeAt?.[keeper] ?? 0);
}

/** The member was declared lost, or its node runs with another data directory. */
export function hasLostDisk(member: Member, { present, lost }: Reach): boolean {
  return isAmong(member, lost) || (!isAmong(member, present) && present.map(nodeOf).includes(nodeOf(member)));
}

/** The wait for a first placement: about ten seconds, because the answers wait for disks. A slower disk is sick. */
export const FOUNDING_LIMIT = { checks: 40 };

/** A damaged keeper leaves the mailbox to the other one, unless that is damaged too, was declared lost, or has a new disk. */
export function yields(placement: Placement, keeper: Keeper, reach: Reach): boolean {
  if (!isDamaged(placement, keeper, reach)) return false;
  const other = keeper === 'home' ? 'copy' : 'home';
  return !isDamaged(placement, other, reach) && !hasLostDisk(placement[other], reach);
}

export function membersOf({ home, copy, witness }: Placement): Member[] {
  return witness === null ? [home, copy] : [home, copy, witness];
}

/** How many members must agree. A member decides alone only if the others were declared lost. */
export function quorumOf(placement: Placement, lost: readonly Member[]): number {
  return membersOf(placement).filter((member) => !isAmong(member, lost)).length > 1 ? 2 : 1;
}

export function hasQuorum(placement: Placement, { present, lost }: Reach): boolean {
  return (
    membersOf(placement).filter((member) => isAmong(member, present)).length >= quorumOf(placement, lost)
  );
}

/** Whether `a` is a later placement of the same mailbox. */
export function supersedes(a: Placement | undefined, b: Placement | undefined): boolean {
  return a !== undefined && a.id === b?.id && a.epoch > b.epoch;
}
