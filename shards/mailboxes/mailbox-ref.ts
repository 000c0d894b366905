/** A mailbox as the route table sees it, wherever on the node it lives: a taker like a session or a peer. */
import type { Consume } from '../../lib/wire/control.js';
import type { PressedMailbox } from './backpressure.js';
import type { Home } from './home.js';

/** `copy`: of a mailbox that lives on another node, and not to be consumed from. */
export type MailboxKind = Consume['mailbox'] | 'copy';

/** What the workers tell each other of a mailbox. */
export interface MailboxNotice {
  handle: number;
  name: string;
  kind: MailboxKind;
  /** The topics that it takes. */
  pattern: string;
  epoch: number;
  /** Where it lives. */
  node: string;
  /** On which disk of that node; copies have none. */
  disk?: string;
}

/** The worker slot that is a mailbox's home stands in its handle: 8 bits, with the number in the journal of the slot behind it. */
export const MAX_MAILBOX_NUMBER = 0xff_ffff;

export function handleOf(slot: number, number: number): number {
  return ((slot << 24) | number) >>> 0;
}

export function slotOfHandle(handle: number): number {
  return handle >>> 24;
}

export function numberOfHandle(handle: number): number {
  return handle & MAX_MAILBOX_NUMBER;
}

/**
 * `name`: the agent, the group or the capability. Names of two kinds never meet; a group has a mailbox for each pattern, and neither may end where the other one
 * of another mailbox does: a group has no dot in its name, so one stands for each colon there. Of a copy: the node of its home, and as
 * `pattern` the name of the mailbox, for there may be two homes for a while, and each has a copy of its own.
 */
export function mailboxName(kind: MailboxKind, name: string, pattern: string): string {
  if (kind === 'group' || kind === 'copy') return `${kind}:${name.replaceAll(':', '.')}:${pattern}`;
  return `${kind}:${name}`;
}

export class MailboxRef {
  readonly notice: MailboxNotice;
  readonly slot: number;
  /** Where it lives, if that is this worker. */
  readonly home: Home | null;
  /** Whom it presses here; null while it is under no pressure. */
  pressed: PressedMailbox | null;
  /** Another home of the same name, which counts when this one is no more; null: there is none. */
  rival: MailboxRef | null;
  /** Mark of the last route that it was put into. */
  routeMark: number;
  /** How often its worker had begun to tell everything anew when it named this one. */
  round: number;

  constructor(notice: MailboxNotice, home: Home | null) {
    this.notice = notice;
    this.slot = slotOfHandle(notice.handle);
    this.home = home;
    this.pressed = null;
    this.rival = null;
    this.routeMark = 0;
    this.round = 0;
  }

  /** Groups take whatever is published on their pattern; live messages to an agent, or one that can, are not for a mailbox. */
  get isGroup(): boolean {
    return this.notice.kind === 'group';
  }
}
