/**
 * The disk of a simulated node. A power cut keeps the flushed bytes and a random part of the rest. As on
 * Linux, a failed flush drops its bytes. The next flush reports success, but saves them only if they were
 * written again.
 */
import { closeSync, openSync, readdirSync, rmSync, statSync, truncateSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { pathOf } from './open-files.js';
import type { Random } from './random.js';

export class SimulatedDisk {
  readonly #dir: string;
  readonly #chance: Random;
  /** The number of flushed bytes in each file, by path. */
  readonly #flushed: Map<string, number>;
  /** The range of each file that a failed flush has dropped. */
  readonly #forgotten: Map<string, { from: number; readonly to: number }>;

  constructor(dir: string, chance: Random) {
    this.#dir = dir;
    this.#chance = chance;
    this.#flushed = new Map();
    this.#forgotten = new Map();
  }

  /** Records that bytes were written again at the same position. */
  rewrote(fd: number, position: number, length: number): void {
    const path = pathOf(fd);
    const forgotten = this.#forgotten.get(path);
    if (forgotten === undefined || position > forgotten.from) return;
    forgotten.from = Math.max(forgotten.from, position + length);
    if (forgotten.from >= forgotten.to) this.#forgotten.delete(path);
  }

  /** Begins a flush. Call the returned function when the flush succeeds or fails. */
  flush(fd: number): (isBroken: boolean) => void {
    const path = pathOf(fd);
    const { size } = statSync(path);
    return (isBroken) => {
      const safe = this.#flushed.get(path) ?? 0;
      if (!isBroken) this.#flushed.set(path, Math.max(safe, size));
      else if (size > safe) this.#forgotten.set(path, { from: safe, to: size });
    };
  }

  /** Puts an empty disk in its place. */
  replace(): void {
    for (const name of readdirSync(this.#dir)) rmSync(join(this.#dir, name), { recursive: true });
    this.#flushed.clear();
  }

  /** Simulates a power cut: truncates each journal file at a random point in its unflushed bytes. */
  losePower(): void {
    for (const name of readdirSync(this.#dir, { recursive: true, encoding: 'utf8' })) {
      if (!name.endsWith('.journal')) continue;
      const path = join(this.#dir, name);
      const forgotten = this.#forgotten.get(path);
      if (forgotten !== undefined) erase(path, forgotten.from, forgotten.to);
      const { size } = statSync(path);
      const safe = this.#flushed.get(path) ?? 0;
      if (size > safe) truncateSync(path, this.#chance.integer(safe, size));
    }
    this.#forgotten.clear();
  }
}

function erase(path: string, from: number, to: number): void {
  const fd = openSync(path, 'r+');
  writeSync(fd, Buffer.alloc(to - from), 0, to - from, from);
  closeSync(fd);
}
