/** Gives the messages of tasks whole JSON marks when they are copied or moved to a node before 0.3.0. */
import { MarkForm } from '../../lib/wire/task-mark.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Home } from '../mailboxes/home.js';
import type { MailboxRef } from '../mailboxes/mailbox-ref.js';
import type { Mailboxes } from '../mailboxes/mailboxes.js';
import { type Frame, formOf, type Head, isCompact, readMark } from '../marks/mark.js';
import { MarkWriter } from '../marks/mark-writer.js';

export class OlderMarks {
  readonly #mailboxes: Mailboxes;
  readonly #writer = new MarkWriter();
  /** An outranked home has no index of its tasks. These are its whole marks by address, up to an offset. */
  readonly #found = new WeakMap<Home, { readonly heads: Map<string, Head>; upTo: number }>();

  constructor(mailboxes: Mailboxes) {
    this.#mailboxes = mailboxes;
  }

  /** The message of `home` in a form that the node of `to` can read. It is valid until the next call. */
  frameFor({ notice: { node } }: MailboxRef, home: Home, entry: MailboxEntry): Frame {
    if (!isCompact(entry) || node === home.notice.node || this.#mailboxes.host.cluster.compactNodes.has(node))
      return entry;
    // The record of a task may leave before its steps do.
    const heads = home.role.isOutranked ? this.#headsIn(home) : null;
    const findHead = (address: string): Head | undefined =>
      heads?.get(address) ?? this.#mailboxes.tasks.headOf(home, address);
    const bytes = this.#writer.rewriteWhole(entry, MarkForm.json, home.notice.name, findHead);
    return bytes === null ? entry : { bytes, start: 0, end: bytes.length };
  }

  #headsIn(home: Home): ReadonlyMap<string, Head> {
    const { mailbox } = home;
    const found = this.#found.get(home) ?? { heads: new Map(), upTo: 0 };
    this.#found.set(home, found);
    if (found.upTo === mailbox.nextOffset) return found.heads;
    found.upTo = mailbox.nextOffset;
    for (const entry of mailbox.entries()) {
      const mark = formOf(entry) === MarkForm.brief ? null : readMark(entry);
      if (mark !== null) found.heads.set(mark.task.address, mark);
    }
    return found.heads;
  }
}
