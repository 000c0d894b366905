/**
 * Flushes journal files to the disk, and recovers from a failed flush.
 *
 * When a flush fails, Linux forgets the unwritten pages and reports success the next time. So all bytes since
 * the last good flush stay in memory, and are written again before the next try.
 *
 * A failed flush also leaves an empty marker file. If the process is killed, the next one finds the marker
 * and writes the whole journal file again.
 */
import { closeSync, existsSync, fdatasyncSync, openSync, readSync, rmSync, type writeSync } from 'node:fs';
import { RunningTime } from '../../base/runtime/running-time.js';

/** Flushes a file, as `fs.fdatasync`. */
export type Sync = (fd: number, done: (error: Error | null) => void) => void;

/** `bytes[start, end)` lies in the file from `position` on. */
interface Part {
  readonly bytes: Uint8Array;
  readonly start: number;
  end: number;
  readonly position: number;
}

/** Bytes of a file that are read and written again at once. */
const COPIED_AT_ONCE = 1024 * 1024;

class OpenFile {
  fd: number;
  readonly path: string;
  /** Committed bytes, and how many of them are certainly on the disk. */
  size: number;
  flushed = 0;
  /** A flush has failed, so the parts must be written again. */
  hasFailed: boolean;
  /** Bytes that may not be on the disk yet. Consecutive writes from one buffer form one part. */
  parts: Part[] = [];
  /** An earlier process wrote this file, so `parts` does not cover its bytes. */
  readonly #isFound: boolean;

  constructor(fd: number, path: string, size: number, isFound: boolean) {
    this.fd = fd;
    this.path = path;
    this.size = size;
    this.#isFound = isFound;
    this.hasFailed = isFound && existsSync(this.#mark);
  }

  /** The path of the marker file, which exists from a failed flush until the next good one. */
  get #mark(): string {
    return `${this.path}.unflushed`;
  }

  /** Records a failed flush. */
  fails(): void {
    if (this.hasFailed) return;
    this.hasFailed = true;
    try {
      closeSync(openSync(this.#mark, 'w', 0o600));
    } catch {
      // The disk accepts no new files.
    }
  }

  #recovers(): void {
    this.hasFailed = false;
    try {
      rmSync(this.#mark, { force: true });
    } catch {
      // The marker stays, which only costs the next process a needless rewrite.
    }
  }

  /** Throws if the write fails. */
  writeAgain(write: typeof writeSync): void {
    // The descriptor of the current file cannot read.
    const fd = openSync(this.path, 'r+');
    try {
      if (this.#isFound) copyInPlace(fd, this.size, write);
      for (const { bytes, start, end, position } of this.parts)
        for (let at = start; at < end;) at += write(fd, bytes, at, end - at, position + at - start);
    } finally {
      closeSync(fd);
    }
  }

  /** Records that the first `size` bytes are on the disk. */
  has(size: number): void {
    this.flushed = size;
    if (this.hasFailed) this.#recovers();
    this.parts = this.parts.filter(({ start, end, position }) => position + end - start > size);
  }
}

/** Linux still caches the pages that it failed to write. Writing them again marks them for the next flush. */
function copyInPlace(fd: number, size: number, write: typeof writeSync): void {
  const piece = Buffer.allocUnsafe(Math.min(size, COPIED_AT_ONCE));
  for (let position = 0; position < size;) {
    const count = readSync(fd, piece, 0, Math.min(piece.length, size - position), position);
    if (count === 0) return;
    for (let at = 0; at < count;) at += write(fd, piece, at, count - at, position + at);
    position += count;
  }
}

export type FlushGate = Pick<Flusher, 'hold' | 'release'>;

export class Flusher {
  /** Unflushed bytes, which stay in memory to be written again. */
  bytes = 0;
  readonly #sync: Sync;
  readonly #write: typeof writeSync;
  readonly #onFlushed: (path: string, size: number) => void;
  /** Oldest first. Only the last file is written to. The others are closed once they are flushed. */
  #files: OpenFile[] = [];
  /** A flush that spans a pause of the machine has not hung. */
  readonly #time = new RunningTime();
  /** When the running flush began, by `#time`. Null if none runs. */
  #begunAt: number | null = null;
  #isHeld = false;
  /** Callbacks for the running flush, and for the next flush. */
  #covered: ((safe: boolean) => void)[] = [];
  #waiting: ((safe: boolean) => void)[] = [];
  /** File removals, in order. Each waits until all earlier writes are flushed. */
  #removals: (() => void)[] = [];

  constructor(sync: Sync, write: typeof writeSync, onFlushed: (path: string, size: number) => void) {
    this.#onFlushed = onFlushed;
    this.#sync = sync;
    this.#write = write;
  }

  /** Makes this file the current one. It already has `size` bytes. */
  begin(fd: number, path: string, size: number): void {
    const last = this.#files.at(-1);
    if (last?.path !== path) {
      this.#files.push(new OpenFile(fd, path, size, false));
      return;
    }
    // A found file that is continued keeps its entry. A failed flush drops old and new bytes alike.
    closeSync(last.fd);
    last.fd = fd;
    last.size = size;
  }

  /** Adds a file of an earlier process. Its `size` bytes may not all be on the disk. */
  found(fd: number, path: string, size: number): void {
    this.#files.push(new OpenFile(fd, path, size, true));
  }

  /**
   * Records that `bytes[start, end)` was written to the last file at `position`. These bytes must not change.
   */
  wrote(bytes: Uint8Array, start: number, end: number, position: number): void {
    const { parts } = this.#files[this.#files.length - 1];
    const last = parts.at(-1);
    this.bytes += end - start;
    if (last !== undefined && last.bytes === bytes && last.end === start) last.end = end;
    else parts.push({ bytes, start, end, position });
  }

  /** Commits the first `size` bytes of the last file. Later bytes may still be cut off. */
  commit(size: number): void {
    this.#files[this.#files.length - 1].size = size;
  }

  /** Forgets the uncommitted bytes of the last file, which the caller has cut off. */
  cutBack(): void {
    const file = this.#files[this.#files.length - 1];
    file.parts = file.parts.filter(({ position }) => position < file.size);
    const last = file.parts.at(-1);
    if (last !== undefined) last.end = Math.min(last.end, last.start + file.size - last.position);
    this.#count();
  }

  /** Calls back when all committed bytes are flushed. `safe` is false if the flush failed. */
  settled(done: (safe: boolean) => void): void {
    this.#waiting.push(done);
    if (!this.#isHeld) this.flush();
  }

  /** Until `release`, `settled` starts no flush. So one flush covers all that a cycle writes. */
  hold(): void {
    this.#isHeld = true;
  }

  release(): void {
    this.#isHeld = false;
    if (this.#waiting.length > 0) this.flush();
  }

  /**
   * Calls `remove` when all committed bytes are flushed. If either step fails, the next flush tries again.
   */
  replaces(remove: () => void): void {
    this.#removals.push(remove);
    this.flush();
  }

  /** Whether the file is complete, and all its bytes are on the disk. */
  isDone(path: string): boolean {
    return this.#files.every((file) => file.path !== path);
  }

  /** The last flush has failed. */
  get hasFailed(): boolean {
    return this.#files.some(({ hasFailed }) => hasFailed);
  }

  /** How long the running flush has taken so far (ms). */
  get waited(): number {
    return this.#begunAt === null ? 0 : this.#time.now - this.#begunAt;
  }

  /** Called periodically. Flushes if a removal is waiting or the last flush failed. */
  retry(): void {
    this.#time.advance(performance.now());
    if (this.#removals.length > 0 || this.hasFailed) this.flush();
  }

  /** Starts a flush, unless one is running. */
  flush(): void {
    if (this.#begunAt !== null) return;
    const removals = this.#removals.length;
    this.#covered = this.#waiting;
    this.#waiting = [];
    this.#begunAt = this.#time.now;
    this.#flushAll((safe) => {
      this.#begunAt = null;
      if (safe) this.#remove(removals);
      this.#notify(safe);
      if (this.#waiting.length > 0) this.flush();
    });
  }

  /**
   * Flushes synchronously and closes all files. Files that still wait for removal stay. That is harmless: the
   * next start reads them first, and the later files correct them.
   */
  close(areNamesSafe: boolean): void {
    let safe = areNamesSafe;
    for (const file of this.#files) {
      try {
        if (file.hasFailed) file.writeAgain(this.#write);
        if (file.flushed < file.size) fdatasyncSync(file.fd);
        file.has(file.size);
        if (areNamesSafe) this.#onFlushed(file.path, file.size);
      } catch {
        file.fails();
        safe = false;
      }
      closeSync(file.fd);
    }
    this.#files = [];
    this.#notify(safe);
    this.#covered = this.#waiting;
    this.#notify(safe);
  }

  #notify(safe: boolean): void {
    for (const done of this.#covered.splice(0)) done(safe);
  }

  #count(): void {
    this.bytes = 0;
    for (const { parts } of this.#files) for (const { start, end } of parts) this.bytes += end - start;
  }

  /** Flushes the files at the same time, so that a new segment adds no wait. */
  #flushAll(done: (safe: boolean) => void): void {
    let left = 1;
    let safe = true;
    const ended = (): void => {
      if (--left > 0) return;
      this.#closeFinished();
      done(safe);
    };
    for (const file of this.#files) {
      const { size } = file;
      if (file.flushed === size) continue;
      left++;
      this.#flushFile(file, (error) => {
        // The file was closed meanwhile.
        if (!this.#files.includes(file)) return;
        if (error === null) {
          file.has(size);
          this.#onFlushed(file.path, size);
        } else file.fails();
        safe &&= error === null;
        ended();
      });
    }
    ended();
  }

  #flushFile(file: OpenFile, done: (error: Error | null) => void): void {
    try {
      if (file.hasFailed) file.writeAgain(this.#write);
    } catch (error) {
      setImmediate(done, error as Error);
      return;
    }
    this.#sync(file.fd, done);
  }

  #closeFinished(): void {
    const last = this.#files.at(-1);
    this.#files = this.#files.filter((one) => {
      const isOver = one !== last && one.flushed === one.size;
      if (isOver) closeSync(one.fd);
      return !isOver;
    });
    this.#count();
  }

  /**
   * Runs the first `count` removals in order. A later file may record that messages of an older file are
   * gone.
   */
  #remove(count: number): void {
    for (let i = 0; i < count; i++) {
      try {
        this.#removals[0]();
      } catch {
        return;
      }
      this.#removals.shift();
    }
  }
}
