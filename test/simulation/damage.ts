/** Damages the data directory of a simulated node while none of its processes runs. */
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { join, relative } from 'node:path';
import { DamageLog } from '../../shards/stored/journal/damage-log.js';
import { journalDir, segmentPath, segmentsIn, slotsIn } from '../../shards/stored/journal/directory.js';
import { FlushedSizes } from '../../shards/stored/journal/flushed-sizes.js';
import type { Damage } from './plan.js';
import type { Random } from './random.js';

const SECTOR = 4096;

export function damageJournal(
  dataDir: string,
  kind: Exclude<Damage, 'snapshot' | 'archive'>,
  random: Random,
): void {
  const files = slotsIn(dataDir).flatMap((slot) => {
    const dir = journalDir(dataDir, slot);
    const sizes = new FlushedSizes(dir);
    return segmentsIn(dir).map((number) => ({ path: segmentPath(dir, number), size: sizes.of(number) }));
  });
  const used = files.filter(({ size }) => size > 0);
  if (used.length === 0) return;
  const { path, size } = random.pick(used);
  const at = random.below(size);
  if (kind === 'shortened') truncateSync(path, at);
  else if (kind === 'missing') {
    rmSync(path);
    // The primary, which is not simulated, finds this by the inventory.
    new DamageLog(dataDir, { error() {} }).found({ kind, file: relative(dataDir, path), bytes: size });
  } else {
    const bytes = readFileSync(path);
    const sector = at - (at % SECTOR);
    if (kind === 'bit') bytes[at] ^= 1 << random.below(8);
    else bytes.fill(0, sector, Math.min(bytes.length, sector + SECTOR));
    writeFileSync(path, bytes);
  }
}

/** All files but those of the archive, which stay open. */
export class Snapshot {
  readonly #dataDir: string;
  readonly #copy: string;

  constructor(dataDir: string, name: string) {
    this.#dataDir = dataDir;
    this.#copy = `${dataDir}.${name}`;
    for (const one of namesIn(dataDir))
      cpSync(join(dataDir, one), join(this.#copy, one), { recursive: true });
  }

  /** Nothing can tell a snapshot from the present directory, unless the nodes in `others` have heard a later stamp. */
  isOlderFor(others: readonly string[]): boolean {
    const disk = readFileSync(join(this.#dataDir, 'disk'), 'utf8').slice(0, 8);
    const stampIn = (dir: string): number => {
      const path = join(dir, 'stamps');
      return existsSync(path)
        ? (new Map<string, number>(JSON.parse(readFileSync(path, 'utf8'))).get(disk) ?? 0)
        : 0;
    };
    return others.every((dir) => stampIn(dir) > stampIn(this.#copy));
  }

  restore(): void {
    for (const one of namesIn(this.#dataDir)) rmSync(join(this.#dataDir, one), { recursive: true });
    cpSync(this.#copy, this.#dataDir, { recursive: true });
  }
}

function namesIn(dataDir: string): string[] {
  return readdirSync(dataDir).filter((name) => name !== 'archive');
}
