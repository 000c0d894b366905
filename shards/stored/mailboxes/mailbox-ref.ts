/**
 * A mailbox in the route table, wherever it lives. Like a session or a peer, it is a subscriber of a route.
 */

import { type MailboxNotice, slotOfHandle } from '../../live/control/mailbox-notice.js';
import { MailboxSubscriber, type Route } from '../../live/routing/route.js';
import type { AffectedPublishers } from './backpressure.js';
import type { Home } from './home.js';

export class MailboxRef extends MailboxSubscriber {
  readonly notice: MailboxNotice;
  readonly slot: number;
  /** Null unless the mailbox lives on this engine. */
  readonly home: Home | null;
  /** Null unless the mailbox is under pressure. */
  pressure: AffectedPublishers | null = null;
  /** The next home of the same name in rank, which takes over when this one is removed. */
  rival: MailboxRef | null = null;
  /** Rises whenever a home below this one is added or removed, while this one ranks first. */
  rivalChanges = 0;
  /** See `MailboxTable.noteCall`. */
  isCalled = false;
  /** The mark of the last route that it was added to. */
  routeMark = 0;
  /** The sync round in which its engine last announced it. */
  round = 0;

  constructor(notice: MailboxNotice, home: Home | null) {
    super();
    this.notice = notice;
    this.slot = slotOfHandle(notice.handle);
    this.home = home;
  }

  /**
   * Only groups store live messages. The mailbox of an agent or a capability takes assured messages alone.
   */
  get isGroup(): boolean {
    return this.notice.kind === 'group';
  }

  get node(): string {
    return this.notice.node;
  }

  get isLocal(): boolean {
    return this.home !== null;
  }
}

/** The mailboxes of a route, with the fields that routing does not know. */
export function mailboxesOf(route: Route): readonly MailboxRef[] {
  return route.mailboxes as MailboxRef[];
}

/** The numbers of a route's groups on this engine. The route keeps them, because a search of 10,000 takes 5 ms. */
export function localGroupsOf(route: Route): readonly number[] {
  route.localGroups ??= mailboxesOf(route)
    .filter((ref) => ref.isLocal && ref.isGroup)
    .map(({ home }) => home!.number);
  return route.localGroups;
}
