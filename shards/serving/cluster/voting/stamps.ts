/**
 * Finds out whether this node's data directory comes from an older snapshot. Nothing in the directory can show that, so
 * other nodes must remember.
 *
 * While a node stores messages or votes, it keeps saving the time as its *stamp*, and then tells the other nodes. They
 * save the latest stamp of each member, and repeat it on each new connection. A stamp that the directory lacks is the proof.
 */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { replaceFile } from '../../../../lib/flush.js';
import { diskIn, type Member } from '../../../live/control/placement.js';

const FILE = 'stamps';
/** The members that were silent for longest are forgotten first. */
const MAX_MEMBERS = 256;

/** By the disk of a member. */
export type StampsByDisk = Readonly<Record<string, number>>;

export type ReplaceFile = (path: string, text: string) => Promise<void>;

export class Stamps {
  /** The node has stored something since its last stamp. */
  isDue = false;
  /** The latest stamp that is on the disk. */
  own: number;
  readonly #path: string;
  readonly #replace: ReplaceFile;
  readonly #self: string;
  readonly #known: Map<string, number>;
  /** The stamp with which this process started, and the first one that it has made. A stamp between them was lost. */
  #startedWith: number;
  #first = Number.POSITIVE_INFINITY;
  #isOutdated = false;
  #isSaving = false;

  constructor(dataDir: string, self: Member, replace: ReplaceFile = replaceFile) {
    this.#replace = replace;
    this.#path = join(dataDir, FILE);
    this.#self = diskIn(self);
    this.#known = new Map(readStamps(this.#path));
    this.own = this.#startedWith = this.#latest;
  }

  get #latest(): number {
    return this.#known.get(this.#self) ?? 0;
  }

  /** The stamps of all members, to be repeated to them. */
  get all(): StampsByDisk {
    return Object.fromEntries(this.#known);
  }

  heard(member: Member, stamp: number): void {
    if (stamp > (this.#known.get(diskIn(member)) ?? 0)) this.#set(diskIn(member), stamp);
  }

  /** Returns by how many ms the directory is behind what another node remembers. Each gap counts once. */
  compare(remembered: number): number {
    const isKnown =
      remembered <= this.#startedWith || (remembered >= this.#first && remembered <= this.#latest);
    if (isKnown) return 0;
    // A directory without a stamp does not show its age.
    const behind = this.#startedWith === 0 ? 1 : remembered - this.#startedWith;
    this.#startedWith = remembered;
    this.#set(this.#self, Math.max(this.#latest, remembered));
    return behind;
  }

  /** Called periodically. Resolves with true once `own` has changed. */
  async save(): Promise<boolean> {
    if (this.#isSaving) return false;
    if (this.isDue) {
      this.isDue = false;
      this.#set(this.#self, Math.max(this.#latest + 1, Date.now()));
      this.#first = Math.min(this.#first, this.#latest);
    }
    if (!this.#isOutdated) return false;
    const before = this.own;
    const stamp = this.#latest;
    this.#isOutdated = false;
    this.#isSaving = true;
    try {
      await this.#replace(this.#path, JSON.stringify([...this.#known]));
      this.own = stamp;
    } catch {
      this.#isOutdated = true;
    }
    this.#isSaving = false;
    return this.own !== before;
  }

  #set(disk: string, stamp: number): void {
    this.#known.delete(disk);
    this.#known.set(disk, stamp);
    if (this.#known.size > MAX_MEMBERS)
      this.#known.delete(this.#known.keys().find((one) => one !== this.#self)!);
    this.#isOutdated = true;
  }
}

/** An unreadable file counts as empty, so the other nodes will find this one behind. */
function readStamps(path: string): [string, number][] {
  try {
    const stamps: [string, number][] = existsSync(path) ? JSON.parse(readFileSync(path, 'utf8')) : [];
    return stamps.filter(([, stamp]) => Number.isSafeInteger(stamp));
  } catch {
    return [];
  }
}
