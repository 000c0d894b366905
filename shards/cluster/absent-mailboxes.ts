/**
 * Remembers the mailboxes of nodes that are absent. This node reports them to others, and keeps them in a
 * file. If it starts while their node is down, it refuses publishes for them. Without the file it would ack a
 * message that one mailbox never got.
 */

import { appendFileSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { draftOf, replaceByDraft } from '../../lib/flush.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import { inPieces, type Steps } from '../queues/chores.js';
import type { ForeignLocation, ForeignMailboxes } from './foreign-mailboxes.js';
import { type AbsentNotice, areAbsentNotices } from './node-messages.js';

const FILE = 'mailboxes';
/**
 * The least time between two writes (ms). A crash forgets the changes since the last write. With tens of
 * thousands of mailboxes the interval grows, so that writing takes at most a quarter of the time.
 */
const INTERVAL = 1000;
const MAX_TIME_SHARE = 0.25;

export class AbsentMailboxes {
  /** Null unless the file is being flushed. */
  saving: Promise<void> | null = null;
  readonly #table: MailboxTable;
  readonly #foreign: ForeignMailboxes;
  /** Null if this node has no data directory. */
  readonly #path: string | null;
  /** The number of changes so far, and the number that the file contains. */
  #changes = 0;
  #written = 0;
  #dueAt = Number.NEGATIVE_INFINITY;

  constructor(table: MailboxTable, foreign: ForeignMailboxes, dataDir: string | undefined) {
    this.#table = table;
    this.#foreign = foreign;
    this.#path = dataDir === undefined ? null : join(dataDir, FILE);
  }

  /** Returns the notice for other nodes, or null if the mailbox's node is present. `now` is monotonic ms. */
  notice(handle: number, now: number): AbsentNotice | null {
    const location = this.#foreign.location(handle);
    if (location === undefined) return null;
    const away = this.#foreign.absence(location.node, now);
    return away === null ? null : this.#noticeOf(handle, location, away);
  }

  /**
   * Reads the mailboxes that this node last knew. An unreadable file counts as empty: others may still know.
   */
  read(): AbsentNotice[] {
    if (this.#path === null) return [];
    try {
      const notices: unknown = JSON.parse(readFileSync(this.#path, 'utf8'));
      return areAbsentNotices(notices) ? notices : [];
    } catch {
      return [];
    }
  }

  /** Call this when another node gains or loses a mailbox. */
  changed(): void {
    this.#changes++;
  }

  /** Writes the file if a write is due. An unfinished call must not continue once the next one has begun. */
  *keep(now: number): Steps {
    const changes = this.#changes;
    if (changes === this.#written || this.#path === null || now < this.#dueAt || this.saving !== null) return;
    const begun = performance.now();
    const draft = draftOf(this.#path);
    let comma = '';
    try {
      writeFileSync(draft, '[', { mode: 0o600 });
      yield* inPieces(this.#foreign.locations(), (locations) => {
        const notices = locations.flatMap(
          ([handle, location]) =>
            this.#noticeOf(handle, location, this.#foreign.absence(location.node, now) ?? 0) ?? [],
        );
        if (notices.length === 0) return;
        appendFileSync(draft, comma + JSON.stringify(notices).slice(1, -1));
        comma = ',';
      });
      appendFileSync(draft, ']');
      this.saving = this.#replace(this.#path, changes);
    } catch {
      // The disk may be full. The next write tries again.
    }
    this.#dueAt = now + Math.max(INTERVAL, (performance.now() - begun) / MAX_TIME_SHARE);
  }

  async #replace(path: string, changes: number): Promise<void> {
    try {
      await replaceByDraft(path);
      this.#written = changes;
    } catch {
      // The next write tries again.
    }
    this.saving = null;
  }

  /** Leaves out copies, which matter only to their home. */
  #noticeOf(handle: number, location: ForeignLocation, away: number): AbsentNotice | null {
    const notice = this.#table.find(handle)?.notice;
    return notice === undefined || notice.kind === 'copy'
      ? null
      : { ...notice, handle: location.handle, away };
  }
}
