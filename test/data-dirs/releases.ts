/** The releases whose data directories lie in this folder, and what the program that writes them shares with their test. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { RevocationSummary } from '../../lib/security/revocations.js';
import type { Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import type { ShopNotes } from './shop.js';
import type { StockNotes } from './task-stock.js';

/** The oldest comes first. All builds before 0.2.0 call themselves 0.1.0. */
export const RELEASES = [
  { name: 'first', commit: '9b5d3fc', format: 1, nodes: [1] },
  { name: 'before-tasks', commit: '4d430ded', format: 1, nodes: [1, 3] },
  { name: '0.1.0', commit: '7578f53d', format: 2, nodes: [1, 3] },
  { name: '0.2.0', commit: '77f58161', format: 3, nodes: [1, 3] },
  { name: '0.3.0', commit: '41d25c27', format: 4, nodes: [1] },
  { name: '0.4.0', commit: '4b24b7b8', format: 4, nodes: [1, 3] },
  { name: '0.5.0', commit: 'fe3e9a8d', format: 5, nodes: [1, 3] },
] as const;

/** The newest format that the last release reads. */
export const LAST_FORMAT = RELEASES.at(-1)!.format;

export type ReleaseName = (typeof RELEASES)[number]['name'];

export function isAtLeast(release: ReleaseName, least: ReleaseName): boolean {
  const names = RELEASES.map(({ name }) => name);
  return names.indexOf(release) >= names.indexOf(least);
}

/** The archive holds one data directory for each node, and `NOTES`. */
export function archiveOf(release: ReleaseName, nodes: number): string {
  const file = `${release}${nodes > 1 ? '-cluster' : ''}.tar.gz`;
  return fileURLToPath(new URL(`../../../test/data-dirs/${file}`, import.meta.url));
}

export const NOTES = 'notes.json';

/** The contents of a directory, as the old broker reported them. */
export interface Notes {
  revocations: readonly RevocationSummary[];
  letters: object[];
  tasks?: StockNotes;
  link?: string;
  shop?: ShopNotes;
}

export const STOCK = { plain: 'render', durable: 'review', idle: 'print' };

/** The time at which each directory was begun, by the clock of its broker. */
export const WRITTEN_AT = Date.UTC(2020, 0, 1);

/** Other processes get the text of this function, so it must use nothing from outside. */
function shiftDate(shift: number): void {
  const real = Date;
  const now = (): number => real.now() + shift;
  globalThis.Date = new Proxy(real, {
    get: (_, key) => (key === 'now' ? now : Reflect.get(real, key)),
    construct: (_, args, target) => Reflect.construct(real, args.length > 0 ? args : [now()], target),
  });
}

/**
 * Sets the date of this process, and of those that it starts, to `time`, from where it runs on. Stored work expires,
 * so the directories must be read on the day on which they were written. Returns the function that undoes this.
 */
export function setClocks(time: number): () => void {
  const [real, options = ''] = [Date, process.env.NODE_OPTIONS];
  const shift = time - Date.now();
  const preload = join(tempDir('clock'), 'clock.cjs');
  writeFileSync(preload, `(${shiftDate})(${shift});`);
  process.env.NODE_OPTIONS = `${options} --require ${JSON.stringify(preload)}`;
  shiftDate(shift);
  return () => {
    process.env.NODE_OPTIONS = options;
    globalThis.Date = real;
  };
}

/** Starts one node, or three with `replicas: 2`. Each has the data directory of its name in `dir`. */
export async function startNodes(
  dir: string,
  runs: Run[],
  count: number,
  flags: readonly string[],
  program?: string,
): Promise<Member[]> {
  const ports = await Promise.all(Array.from({ length: count }, freePort));
  const nodes = ports.map((port, i) => {
    const seeds = ports.filter((other) => other !== port).map((other) => `--join=127.0.0.1:${other}`);
    const mesh = count > 1 ? ['--replicas=2', `--mesh-port=${port}`, ...seeds] : [];
    const node = new Member(dir, runs, 'abc'[i], `--data-dir=${'abc'[i]}`, ...mesh, ...flags);
    node.program = program;
    return node;
  });
  await Promise.all(nodes.map((node) => node.start()));
  if (count > 1) await untilComplete(nodes);
  return nodes;
}
