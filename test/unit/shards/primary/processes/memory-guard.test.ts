import assert from 'node:assert/strict';
import { makeConfig } from '../../../../../lib/config/index.js';
import { MemoryGuard, MemoryLevels } from '../../../../../shards/primary/processes/memory-guard.js';

const MIB = 1024 * 1024;
const ignore = (): void => {};
const IDLE = {
  node: 'a',
  record: { report: ignore },
  engines: () => [],
  sharedBytes: () => 0,
  tell: ignore,
  log: { debug: ignore, info: ignore, warn: ignore, error: ignore },
};

describe('the guard of memory', () => {
  function levelsOf(...shares: number[]): number[] {
    const levels = new MemoryLevels();
    return shares.map((share, second) => levels.next(share, 1000 * second));
  }

  it('refuses from 80 %, holds from 90 %, and lets go 5 % below each', () => {
    assert.deepEqual(levelsOf(0.79, 0.8, 0.9, 0.86, 0.84, 0.76, 0.74, 1.2), [0, 1, 2, 2, 1, 1, 0, 2]);
  });

  it('lets go after five seconds if the use stays just below the mark', () => {
    assert.deepEqual(levelsOf(0.8, 0.79, 0.79, 0.79, 0.79, 0.79), [1, 1, 1, 1, 1, 0]);
  });

  it('logs the limit and its source, and warns of settings that cannot fit', () => {
    const lines: string[] = [];
    const add = (_fields: unknown, text?: string) => void lines.push(text!);
    const log = { debug: add, info: add, warn: add, error: add };
    const guard = new MemoryGuard(256 * MIB, { ...IDLE, log });
    guard.describe(makeConfig({ memory: 256 * MIB }), 2);
    assert.deepEqual(lines, ['the node may use 256MiB of memory, as the setting memory says']);
    guard.describe(makeConfig({ memory: 256 * MIB, journalSize: 512 * MIB }), 2);
    assert.match(lines[2], /^the settings allow 648MiB of memory/);
  });

  it('takes messages while other processes fill most of its container, until little is left', () => {
    const levelWith = (free: number): number => {
      const files: Record<string, string> = {
        '/proc/self/cgroup': '0::/\n',
        '/sys/fs/cgroup/memory.max': String(16_384 * MIB),
        '/sys/fs/cgroup/memory.current': String(16_384 * MIB - free),
      };
      let told = -1;
      const guard = new MemoryGuard(Number.POSITIVE_INFINITY, {
        ...IDLE,
        tell: ({ level }) => {
          told = level;
        },
        read: (path) => files[path] ?? '',
      });
      guard.watch();
      guard.stop();
      return told;
    };
    assert.deepEqual([levelWith(1400 * MIB), levelWith(10 * MIB)], [0, 2]);
  });
});
