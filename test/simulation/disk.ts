/**
 * The disk of a simulated node. A power cut keeps what was flushed, and by chance some of the rest:
 *
 * - A directory has its present names, or those of its last flush.
 * - A file that has grown ends anywhere behind its flushed bytes.
 * - Each sector of padding that a journal has overwritten may be padding again.
 *
 * As on Linux, a failed flush drops its bytes. The next flush reports success, but saves them only if they were written
 * again. SQLite's files stay as they are, see `SimulatedNode.#recover`.
 */
import {
  closeSync,
  existsSync,
  fstatSync,
  linkSync,
  mkdirSync,
  openSync,
  readdirSync,
  rmSync,
  statSync,
  truncateSync,
  writeSync,
} from 'node:fs';
import { join } from 'node:path';
import { PADDING } from '../../shards/stored/journal/padding.js';
import { pathOf } from './open-files.js';
import type { Random } from './random.js';

const SECTOR = 512;

interface Range {
  from: number;
  readonly to: number;
}

class File {
  /** A second name, which keeps the file after its removal. */
  readonly link: string;
  flushedSize = 0;
  /** The disk has the journal's blocks up to here. Writing the same bytes again cannot undo that. */
  safeEnd = 0;
  /** The journal's writes that no flush has covered. */
  writes: Range[] = [];
  /** The writes that a failed flush has dropped. */
  forgotten: Range[] = [];

  constructor(link: string) {
    this.link = link;
  }
}

export class SimulatedDisk {
  readonly #dir: string;
  readonly #links: string;
  readonly #chance: Random;
  /** By inode. */
  readonly #files = new Map<number, File>();
  /** By directory: its files at its last flush. */
  readonly #names = new Map<string, Map<string, File>>();
  /** By directory: the number of that flush. */
  readonly #latestFlush = new Map<string, number>();
  #directoryFlushes = 0;

  constructor(dir: string, chance: Random) {
    this.#dir = dir;
    this.#links = `${dir}.links`;
    this.#chance = chance;
  }

  /** Records that a journal has written blocks. */
  wrote(fd: number, from: number, length: number): void {
    const file = this.#fileOf(fstatSync(fd).ino, pathOf(fd));
    const to = from + length;
    if (to > file.safeEnd) file.writes.push({ from: Math.max(from, file.safeEnd), to });
    for (const range of file.forgotten) if (from <= range.from) range.from = Math.max(range.from, to);
    file.forgotten = file.forgotten.filter((range) => range.from < range.to);
  }

  /** Begins a flush. Call the returned function when the flush succeeds or fails. */
  flush(fd: number): (isBroken: boolean) => void {
    const path = pathOf(fd);
    const stats = fstatSync(fd);
    if (stats.isDirectory()) {
      const names = this.#filesIn(path);
      const number = ++this.#directoryFlushes;
      return (isBroken) => {
        // A flush that ends late does not bring older names back.
        if (isBroken || number < (this.#latestFlush.get(path) ?? 0)) return;
        this.#latestFlush.set(path, number);
        this.#names.set(path, names);
      };
    }
    const file = this.#fileOf(stats.ino, path);
    const covered = new Set(file.writes);
    return (isBroken) => {
      file.writes = file.writes.filter((write) => !covered.has(write));
      if (isBroken) {
        file.forgotten.push(...covered);
        return;
      }
      file.flushedSize = stats.size;
      const end = [...covered].reduce((most, { to }) => Math.max(most, to), file.safeEnd);
      file.safeEnd = file.forgotten.reduce((least, { from }) => Math.min(least, from), end);
    };
  }

  /** Puts an empty disk in its place. */
  replace(): void {
    for (const name of readdirSync(this.#dir)) rmSync(join(this.#dir, name), { recursive: true });
    this.#names.clear();
  }

  /** All files count as flushed, as they are now. */
  keepAll(dir = this.#dir): void {
    const names = this.#filesIn(dir);
    this.#names.set(dir, names);
    for (const file of names.values())
      Object.assign(file, { flushedSize: statSync(file.link).size, safeEnd: 0, writes: [], forgotten: [] });
    for (const entry of readdirSync(dir, { withFileTypes: true }))
      if (entry.isDirectory() && entry.name !== 'archive') this.keepAll(join(dir, entry.name));
  }

  losePower(dir = this.#dir): void {
    if (!existsSync(dir)) return;
    if (this.#chance.chance(0.5)) {
      for (const name of this.#filesIn(dir).keys()) rmSync(join(dir, name));
      for (const [name, { link }] of this.#names.get(dir) ?? []) linkSync(link, join(dir, name));
    }
    const names = this.#filesIn(dir);
    this.#names.set(dir, names);
    for (const file of names.values()) this.#cut(file);
    for (const entry of readdirSync(dir, { withFileTypes: true }))
      if (entry.isDirectory() && entry.name !== 'archive') this.losePower(join(dir, entry.name));
  }

  #cut(file: File): void {
    const { link, flushedSize } = file;
    const fd = openSync(link, 'r+');
    const { size } = fstatSync(fd);
    let most = size;
    const pad = (from: number, to: number): void => {
      const end = Math.min(to, size, flushedSize);
      if (from < end) writeSync(fd, Buffer.alloc(end - from, PADDING[0]), 0, end - from, from);
      // The file cannot have grown without the sector that holds its old end.
      if (from < end && to > flushedSize) most = flushedSize;
    };
    for (const { from, to } of file.forgotten) pad(from, to);
    // A sector holds the writes up to some moment, so it loses its end.
    const share = this.#chance.pick([0.2, 1]);
    for (const { from, to } of file.writes)
      for (let at = from, next = 0; at < Math.min(to, flushedSize); at = next) {
        next = at + SECTOR - (at % SECTOR);
        if (this.#chance.chance(share)) pad(at, next);
      }
    closeSync(fd);
    if (size > flushedSize) truncateSync(link, Math.min(most, this.#chance.integer(flushedSize, size)));
    Object.assign(file, { flushedSize: statSync(link).size, writes: [], forgotten: [] });
  }

  #filesIn(dir: string): Map<string, File> {
    const paths = readdirSync(dir, { withFileTypes: true }).filter((entry) => entry.isFile());
    return new Map(
      paths.map(({ name }) => [name, this.#fileOf(statSync(join(dir, name)).ino, join(dir, name))]),
    );
  }

  #fileOf(inode: number, path: string): File {
    let file = this.#files.get(inode);
    if (file === undefined) {
      file = new File(join(this.#links, String(inode)));
      mkdirSync(this.#links, { recursive: true });
      linkSync(path, file.link);
      this.#files.set(inode, file);
    }
    return file;
  }
}
