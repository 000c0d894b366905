/**
 * Keeps a node's votes in a file of JSON lines, in which the last line of a mailbox counts. A node that forgets a vote
 * could give a mailbox two homes. So each write is flushed, whatever the setting `fsync` says.
 */
import { appendFileSync, existsSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { draftOf, flush } from '../../../../lib/flush.js';
import { LargeMap } from '../../../../lib/large-map.js';
import { inPieces, type Strides } from '../../../base/queues/chores.js';
import type { Placement } from '../../../live/control/placement.js';
import { lineOf, valueIn } from '../../../stored/journal/checked-lines.js';
import { isVote } from '../node-messages.js';
import type { Vote, Votes } from './ballots.js';

const FILE = 'votes';
/** The file is rewritten when it has grown by this many lines, and to four times its length. */
const LEAST_GROWTH = 10_000;
/** So many votes outlast their mailbox. A node that has missed its removal may still ask for them. */
const MAX_OBSOLETE = 10_000;

export class VoteFile implements Votes {
  readonly #dataDir: string;
  readonly #path: string;
  readonly #votes = new LargeMap<string, Vote>();
  /** The ids of the votes that the next flush writes. */
  readonly #unwritten = new Set<string>();
  #lines = 0;
  #rewriteAt = LEAST_GROWTH;
  /** During a rewrite: the votes that have changed since it began. */
  #changed: Map<string, Vote> | null = null;
  /** The rewritten file waits for the next flush, which puts it in place. */
  #hasDraft = false;
  #isNameFlushed = false;

  /** Throws if the file exists and cannot be read. */
  constructor(dataDir: string) {
    this.#dataDir = dataDir;
    this.#path = join(dataDir, FILE);
    if (!existsSync(this.#path)) return;
    for (const line of readFileSync(this.#path, 'utf8').split('\n')) {
      const vote = readVote(line);
      if (vote !== null) this.#votes.set(vote.placement.id, vote);
      this.#lines++;
    }
  }

  get(id: string): Vote | undefined {
    return this.#votes.get(id);
  }

  set(id: string, vote: Vote): void {
    this.#votes.set(id, vote);
    this.#unwritten.add(id);
    this.#changed?.set(id, vote);
  }

  /** Resolves with whether the disk has all votes that were set before the call. Calls must not overlap. */
  async flush(): Promise<boolean> {
    const ids = [...this.#unwritten];
    this.#unwritten.clear();
    try {
      if (this.#hasDraft) await this.#takeDraft();
      if (ids.length === 0 && this.#isNameFlushed) return true;
      append(
        this.#path,
        ids.flatMap((id) => this.#votes.get(id) ?? []),
      );
      await Promise.all([flush(this.#path), this.#isNameFlushed || flush(this.#dataDir)]);
    } catch {
      for (const id of ids) this.#unwritten.add(id);
      return false;
    }
    this.#isNameFlushed = true;
    this.#lines += ids.length;
    return true;
  }

  async #takeDraft(): Promise<void> {
    const draft = draftOf(this.#path);
    try {
      append(draft, this.#changed!.values());
      await flush(draft);
      renameSync(draft, this.#path);
      this.#isNameFlushed = false;
      this.#lines = this.#votes.size;
    } catch {
      // The disk may be full. The old file is still whole.
    }
    this.#endRewrite();
  }

  #endRewrite(): void {
    this.#changed = null;
    this.#hasDraft = false;
    this.#rewriteAt = Math.max(this.#lines + LEAST_GROWTH, 4 * this.#votes.size);
  }

  /** Rewrites the file if that is due. `exists` says whether a mailbox is still known. */
  *compact(exists: (placement: Placement) => boolean): Strides {
    if (this.#lines < this.#rewriteAt || this.#hasDraft) return;
    const obsolete: string[] = [];
    for (const { placement } of this.#votes.values()) {
      if (!exists(placement)) obsolete.push(placement.id);
      yield;
    }
    for (const id of obsolete.sort().slice(0, -MAX_OBSOLETE)) this.#votes.delete(id);
    const draft = draftOf(this.#path);
    this.#changed = new Map();
    try {
      rmSync(draft, { force: true });
      yield* inPieces(this.#votes.values(), (some) => append(draft, some));
      this.#hasDraft = true;
    } catch {
      this.#endRewrite();
    }
  }
}

function append(path: string, votes: Iterable<Vote>): void {
  const lines = Array.from(votes, (vote) => lineOf({ ...vote, wish: undefined }));
  appendFileSync(path, lines.join(''), { mode: 0o600 });
}

/** One changed digit could announce a placement that nobody has voted for. Only lines of format 4 have no checksum. */
function readVote(line: string): Vote | null {
  try {
    const vote: unknown = line.startsWith('{') ? JSON.parse(line) : valueIn(line);
    return isVote(vote) ? vote : null;
  } catch {
    return null;
  }
}
