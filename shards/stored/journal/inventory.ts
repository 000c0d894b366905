/**
 * The file `inventory` says which journal files a data directory must have. Each journal has one line, with the
 * numbers of its oldest and its newest file.
 *
 * A file is listed only once its name is flushed, and is deleted only once the disk no longer lists it. So after a crash
 * the directory may have more files than the inventory, but never fewer.
 *
 * The primary writes the whole file at each start. Shards overwrite their own lines, which needs no free space.
 */
import { existsSync, mkdirSync, readFileSync, rmSync } from 'node:fs';
import { open } from 'node:fs/promises';
import { basename, join, relative } from 'node:path';
import { flush, flushSync, replaceFile } from '../../../lib/flush.js';
import type { DamageLog } from './damage-log.js';
import { journalDir, journalsOf, segmentPath, segmentsIn, slotsIn } from './directory.js';
import { FlushedSizes } from './flushed-sizes.js';

const INVENTORY_FILE = 'inventory';
/** No line crosses a sector of the disk, so a power cut tears none. */
const LINE_BYTES = 64;

/** A journal, relative to the data directory, has the files `first` to `last`. It has none if `last` is lower. */
interface Line {
  readonly journal: string;
  readonly first: number;
  readonly last: number;
}

function textOf({ journal, first, last }: Line): string {
  return `${journal} ${first} ${last}`.padEnd(LINE_BYTES - 1).concat('\n');
}

/** Each line comes with its position in the file. */
function readLines(dataDir: string): (Line & { position: number })[] {
  const path = join(dataDir, INVENTORY_FILE);
  const text = existsSync(path) ? readFileSync(path, 'latin1') : '';
  return Array.from(text.matchAll(/^(slot-\S+) (\d+) (\d+) +$/gm), (match) => ({
    journal: match[1],
    first: Number(match[2]),
    last: Number(match[3]),
    position: match.index,
  }));
}

/** The runs of missing files. Without a current inventory, only the gaps between files show. */
function gapsIn(dataDir: string, isCurrent: boolean): Line[] {
  const lines = isCurrent ? readLines(dataDir) : [];
  return (lines.length > 0 ? lines : linesOfFiles(dataDir)).flatMap(({ journal, first, last }) => {
    const present = segmentsIn(join(dataDir, journal)).filter((number) => number >= first && number <= last);
    return [...present, last + 1].flatMap((next, i) => {
      const from = i === 0 ? first : present[i - 1] + 1;
      return from < next ? { journal, first: from, last: next - 1 } : [];
    });
  });
}

function nameOf({ journal, first, last }: Line): string {
  const path = segmentPath(journal, first);
  return first === last ? path : `${path} to ${basename(segmentPath(journal, last))}`;
}

export function missingFiles(dataDir: string, isCurrent = true): string[] {
  return gapsIn(dataDir, isCurrent).map(nameOf);
}

/** A running shard may be deleting a file, so each shard looks `only` at its own slot. */
export function noteMissingFiles(dataDir: string, damage: DamageLog, shards: number, only?: number): void {
  // With another number of shards, the damaged mailboxes are about to move to any slot.
  const keepsSlots = slotsIn(dataDir).at(-1) === shards - 1;
  for (const gap of gapsIn(dataDir, true)) {
    const slot = Number(/\d+/.exec(gap.journal));
    if (slot !== (only ?? slot)) continue;
    const bytes = new FlushedSizes(join(dataDir, gap.journal)).sum(gap.first, gap.last);
    damage.found({ kind: 'missing', file: nameOf(gap), bytes, slot: keepsSlots ? slot : undefined });
  }
}

function linesOfFiles(dataDir: string): Line[] {
  return journalsOf(slotsIn(dataDir)).map((journal) => {
    const numbers = segmentsIn(join(dataDir, journal));
    return { journal, first: numbers[0] ?? 1, last: numbers.at(-1) ?? 0 };
  });
}

/** Without an inventory: the slots that have either lost all their files, or crashed during their first start. */
export function doubtfulSlots(dataDir: string): string[] {
  if (readLines(dataDir).length > 0) return [];
  return Array.from({ length: (slotsIn(dataDir).at(-1) ?? -1) + 1 }, (_, slot) =>
    journalDir(dataDir, slot),
  ).filter((dir) => !existsSync(dir) || (existsSync(join(dir, 'reserve')) && segmentsIn(dir).length === 0));
}

/** Lists the files that are there. No shard may be running. Throws errors of the file system. */
export async function writeInventory(dataDir: string, shards: number): Promise<void> {
  const journals = journalsOf(Array.from({ length: shards }, (_, slot) => slot));
  for (const journal of journals) mkdirSync(join(dataDir, journal), { recursive: true, mode: 0o700 });
  await Promise.all(['.', ...journals].map((dir) => flush(join(dataDir, dir))));
  const lines = journals.map((journal) => {
    const numbers = segmentsIn(join(dataDir, journal));
    // A gap that an operator has accepted must not stop the next start.
    const first = numbers.filter((number, i) => numbers[i - 1] !== number - 1).at(-1) ?? 1;
    return textOf({ journal, first, last: numbers.at(-1) ?? 0 });
  });
  await replaceFile(join(dataDir, INVENTORY_FILE), lines.join(''));
}

/** Call this before journal files change in a way that the inventory does not follow. */
export function removeInventory(dataDir: string): void {
  const path = join(dataDir, INVENTORY_FILE);
  if (!existsSync(path)) return;
  rmSync(path, { force: true });
  flushSync(dataDir);
}

/** Keeps the lines of a shard's journals current, without blocking the shard. Changes happen in order. */
export class Inventory {
  readonly #dataDir: string;
  readonly #onError: (error: Error) => void;
  #changes = Promise.resolve();

  /** After `onError`, the directory has no inventory until the next start. */
  constructor(dataDir: string, onError: (error: Error) => void) {
    this.#dataDir = dataDir;
    this.#onError = onError;
  }

  /** Lists the newest file of the journal in `dir`. */
  add(dir: string, number: number): void {
    void this.#change(dir, async (line) => {
      await flush(dir);
      return { ...line, last: Math.max(line.last, number) };
    });
  }

  /** Resolves when the oldest file may be deleted. */
  remove(dir: string, number: number): Promise<void> {
    return this.#change(dir, async (line) => ({ ...line, first: Math.max(line.first, number + 1) }));
  }

  #change(dir: string, change: (line: Line) => Promise<Line>): Promise<void> {
    const dataDir = this.#dataDir;
    const write = async (): Promise<void> => {
      const line = readLines(dataDir).find(({ journal }) => journal === relative(dataDir, dir));
      if (line === undefined) return;
      const file = await open(join(dataDir, INVENTORY_FILE), 'r+');
      try {
        await file.write(textOf(await change(line)), line.position);
        await file.datasync();
      } finally {
        await file.close();
      }
    };
    this.#changes = this.#changes
      .then(write)
      .catch((error) => {
        // A full disk that copies on write refuses even this, and needs compaction to go on.
        removeInventory(dataDir);
        throw error;
      })
      .catch(this.#onError);
    return this.#changes;
  }
}
