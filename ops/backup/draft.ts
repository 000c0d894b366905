/** A data directory that a backup or a restore is writing. No node starts on it before `finish`. */
import { mkdirSync, readdirSync, readSync, rmSync, writeFileSync } from 'node:fs';
import { type FileHandle, open } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { prepareDataDir } from '../../lib/config/data-dir.js';
import { FlowbusError } from '../../lib/errors.js';
import { flushSync, replaceFile } from '../../lib/flush.js';
import { writeInventory } from '../../shards/stored/journal/inventory.js';
import { FORMAT_FILE, markUnlocked, UNFINISHED } from '../../shards/stored/journal/lock.js';
import type { OpenFile } from './cut.js';

const PIECE_BYTES = 1024 * 1024;

/** In bytes. */
export interface Progress {
  done: number;
  total: number;
  /** A backup copies nothing until the node has erased what it had of deleted tasks. */
  awaitsErasure?: boolean;
}

export class Draft {
  readonly dir: string;

  /** Throws BACKUP_FAILED unless `dir` is new or empty. */
  constructor(dir: string) {
    this.dir = prepareDataDir(dir);
    if (this.#entries().length > 0)
      throw new FlowbusError('BACKUP_FAILED', `${dir} is not empty: name a new directory`);
    writeFileSync(join(dir, FORMAT_FILE), UNFINISHED, { flag: 'wx', mode: 0o600, flush: true });
    flushSync(dir);
  }

  /** Creates a private file, and flushes what `write` puts there. Returns its size. */
  async add(name: string, write: (path: string, file: FileHandle) => Promise<void>): Promise<number> {
    const path = join(this.dir, name);
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    const file = await open(path, 'w', 0o600);
    try {
      await write(path, file);
      await file.sync();
      flushSync(dirname(path));
      return (await file.stat()).size;
    } finally {
      await file.close();
    }
  }

  copy({ name, fd, size: total, tail = Buffer.alloc(0) }: OpenFile, progress: Progress): Promise<number> {
    const size = total - tail.length;
    const piece = Buffer.allocUnsafe(Math.min(size, PIECE_BYTES));
    return this.add(name, async (_path, file) => {
      for (let at = 0; at < size;) {
        const count = readSync(fd, piece, 0, Math.min(piece.length, size - at), at);
        // A journal cuts off a write that a full disk has refused.
        if (count === 0) return;
        await file.appendFile(piece.subarray(0, count));
        at += count;
        progress.done += count;
      }
      await file.appendFile(tail);
      progress.done += tail.length;
    });
  }

  async finish(shards: number, format: string): Promise<void> {
    await writeInventory(this.dir, shards);
    markUnlocked(this.dir);
    await replaceFile(join(this.dir, FORMAT_FILE), format);
    flushSync(dirname(this.dir));
  }

  /** Empties the directory. It stays marked as unfinished to the last. */
  discard(): void {
    for (const name of [...this.#entries().filter((name) => name !== FORMAT_FILE), FORMAT_FILE])
      rmSync(join(this.dir, name), { recursive: true, force: true });
  }

  #entries(): string[] {
    return readdirSync(this.dir).filter((name) => name !== 'lost+found');
  }
}
