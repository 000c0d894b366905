/**
 * Remembers the mailboxes of nodes that are absent. This node reports them to others, and keeps them in a
 * file. If it starts while their node is down, it refuses publishes for them. Without the file it would ack a
 * message that one mailbox never got.
 *
 * The main file may lag. So each new mailbox that this node confirms is first appended to `mailboxes-new`.
 */

import { appendFileSync, existsSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { draftOf, flush, replaceByDraft } from '../../../lib/flush.js';
import { inPieces, type Strides } from '../../base/queues/chores.js';
import { lineOf, valueIn } from '../../stored/journal/checked-lines.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import { type ForeignLocation, type ForeignMailboxes, MAX_KNOWN } from './foreign-mailboxes.js';
import { type AbsentNotice, areAbsentNotices } from './node-messages.js';

const FILE = 'mailboxes';
/**
 * The least time between two writes (ms). A crash forgets the changes since the last write. With tens of
 * thousands of mailboxes the interval grows, so that writing takes at most a quarter of the time.
 */
const INTERVAL = 1000;
const MAX_TIME_FRACTION = 0.25;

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
  /** The lines for the next flush, and its result. */
  readonly #lines: string[] = [];
  #isSafe = Promise.withResolvers<boolean>();
  #isFlushing = false;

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
    const { recent, older } = linesBeside(this.#path);
    const confirmed = [older, recent].flatMap((path) =>
      noticesIn(path, (text) => text.split('\n').flatMap((line) => valueIn(line) ?? [])),
    );
    // The main file has the later state of a mailbox.
    return [...confirmed, ...noticesIn(this.#path, JSON.parse)];
  }

  /** Resolves with whether the disk has this mailbox of another node. `flush` must follow. */
  secure(handle: number): Promise<boolean> {
    const notice = this.#noticeOf(handle, this.#foreign.location(handle)!, 0);
    // Homes repeat their questions, so some may be dropped while the disk hangs.
    if (notice === null || this.#lines.length >= MAX_KNOWN) return Promise.resolve(false);
    this.#lines.push(lineOf(notice));
    this.changed();
    return this.#isSafe.promise;
  }

  /** Resolves when the next call can write more. */
  async flush(): Promise<void> {
    const { resolve } = this.#isSafe;
    this.#isSafe = Promise.withResolvers();
    this.#isFlushing = true;
    const isSafe = await this.#append(this.#lines.splice(0));
    this.#isFlushing = false;
    resolve(isSafe);
  }

  get needsFlush(): boolean {
    return this.#lines.length > 0 && !this.#isFlushing;
  }

  async #append(lines: readonly string[]): Promise<boolean> {
    const { recent } = linesBeside(this.#path!);
    try {
      const isNew = !existsSync(recent);
      appendFileSync(recent, lines.join(''), { mode: 0o600 });
      await Promise.all([flush(recent), isNew && flush(dirname(recent))]);
      return true;
    } catch {
      return false;
    }
  }

  /** Call this when another node gains or loses a mailbox. */
  changed(): void {
    this.#changes++;
  }

  /** Writes the file if a write is due. An unfinished call must not continue once the next one has begun. */
  *keep(now: number): Strides {
    const changes = this.#changes;
    if (changes === this.#written || this.#path === null || now < this.#dueAt || this.saving !== null) return;
    // A flush opens `mailboxes-new` by its name, so the file must not be renamed meanwhile.
    if (this.#isFlushing) return;
    const begun = performance.now();
    const draft = draftOf(this.#path);
    let comma = '';
    try {
      // The lines that come from now on may be missing in the draft.
      const { recent, older } = linesBeside(this.#path);
      if (existsSync(recent) && !existsSync(older)) renameSync(recent, older);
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
    this.#dueAt = now + Math.max(INTERVAL, (performance.now() - begun) / MAX_TIME_FRACTION);
  }

  async #replace(path: string, changes: number): Promise<void> {
    try {
      await replaceByDraft(path);
      rmSync(linesBeside(path).older, { force: true });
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

/** `older` has the lines that the next main file makes needless. */
function linesBeside(path: string): { recent: string; older: string } {
  return { recent: `${path}-new`, older: `${path}-older` };
}

function noticesIn(path: string, parse: (text: string) => unknown): AbsentNotice[] {
  try {
    const notices = parse(readFileSync(path, 'utf8'));
    return areAbsentNotices(notices) ? notices : [];
  } catch {
    return [];
  }
}
