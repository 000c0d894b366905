/** How engines identify a mailbox: by its name, by its handle, and by the notice that announces it. */
import type { Consume } from '../../../lib/wire/control.js';
import type { Placement } from './placement.js';

/** A `copy` mirrors a mailbox that lives on another node. No agent can consume from a copy. */
export type MailboxKind = Consume['mailbox'] | 'copy';

/** Announces a mailbox to other engines and other nodes. */
export interface MailboxNotice {
  handle: number;
  name: string;
  kind: MailboxKind;
  /** The mailbox stores messages whose topic matches this pattern. */
  pattern: string;
  epoch: number;
  /** The node where the mailbox lives. */
  node: string;
  /** Identifies the disk of that node. */
  disk?: string;
  /** The node that had the whole copy at this epoch. Absent unless other copies may exist, and after a restart. */
  copyOn?: string | undefined;
  /** Absent for a copy, with `replicas: 1`, and until all nodes can vote. */
  placement?: Placement | undefined;
  /** Identifies the messages of a copy, also once it has become the home. The first home has none. */
  store?: string | undefined;
}

export const MAX_MAILBOX_NUMBER = 0xff_ffff;

/** A handle has 8 bits for the slot of the home engine, then 24 for the mailbox's number in its journal. */
export function handleOf(slot: number, number: number): number {
  return ((slot << 24) | number) >>> 0;
}

export function slotOfHandle(handle: number): number {
  return handle >>> 24;
}

export function numberOfHandle(handle: number): number {
  return handle & MAX_MAILBOX_NUMBER;
}

/** Whether the home was a copy, and has not won its vote yet. */
export function isCandidate({ placement, store = '' }: MailboxNotice): boolean {
  return placement !== undefined && placement.homeStore !== store;
}

/** Whether the bus keeps data of its own in this mailbox: dead letters, or named budgets. No agent can have such a name. */
export function isOfBus(mailbox: string): boolean {
  return mailbox.startsWith('agent:_');
}
