import assert from 'node:assert/strict';
import { syncBuiltinESMExports } from 'node:module';
import { mock } from 'node:test';
import v8 from 'node:v8';
import { noteBatch, noteShortage, tuneCollector } from '../../../../../shards/base/runtime/collector.js';

const MIB = 1024 * 1024;

describe('the garbage collector of an engine', () => {
  afterEach(() => {
    mock.restoreAll();
    syncBuiltinESMExports();
  });

  it('compacts only a heap that is small or mostly unused', () => {
    const heap = { used_heap_size: 0, total_heap_size: 0 };
    const flags: string[] = [];
    mock.method(v8, 'getHeapStatistics', () => heap);
    mock.method(v8, 'setFlagsFromString', (flag: string) => flags.push(flag));
    syncBuiltinESMExports();
    const timers = mock.method(globalThis, 'setInterval').mock;
    tuneCollector(0);
    clearInterval(timers.calls[0].result);
    const flagsAt = (used: number, total: number) => {
      flags.length = 0;
      Object.assign(heap, { used_heap_size: used * MIB, total_heap_size: total * MIB });
      timers.calls[0].arguments[0]();
      return flags.join();
    };
    assert.deepEqual(
      [flagsAt(20, 22), flagsAt(200, 220), flagsAt(150, 220), flagsAt(100, 220)],
      ['', '--no-compact', '', '--compact'],
    );
  });

  it('lets the heap grow by little while the node is short of memory', () => {
    v8.setFlagsFromString('--expose-gc');
    const flags = mock.method(v8, 'setFlagsFromString', () => {}).mock;
    mock.method(v8, 'getHeapStatistics', () => ({ used_heap_size: 100 * MIB }));
    // A collection at time 0 leaves later ones due.
    mock.method(performance, 'now', () => 0);
    syncBuiltinESMExports();
    const timers = mock.method(globalThis, 'setInterval').mock;
    tuneCollector(0);
    clearInterval(timers.calls[0].result);
    const growthAfter = (isShort: boolean): string | undefined => {
      noteShortage(isShort);
      timers.calls[0].arguments[0]();
      return flags.calls.map(({ arguments: [flag] }) => flag).findLast((flag) => flag?.includes('growing'));
    };
    assert.deepEqual([true, false].map(growthAfter), [
      '--heap-growing-percent=15',
      '--heap-growing-percent=50',
    ]);
  });

  it('collects a large heap in a lull only after a large batch', () => {
    const heap = { used_heap_size: 0, total_heap_size: 0 };
    let [now, user] = [performance.now(), 0];
    v8.setFlagsFromString('--expose-gc');
    const flags = mock.method(v8, 'setFlagsFromString', () => {}).mock;
    mock.method(v8, 'getHeapStatistics', () => heap);
    mock.method(performance, 'now', () => now);
    mock.method(process, 'cpuUsage', () => ({ user, system: 0 }));
    syncBuiltinESMExports();
    const timers = mock.method(globalThis, 'setInterval').mock;
    tuneCollector(0);
    clearInterval(timers.calls[0].result);
    const [check] = timers.calls[0].arguments;
    check();
    const collectsAfterBurst = (used: number, batch: number): boolean => {
      flags.resetCalls();
      heap.used_heap_size = used * MIB;
      noteBatch(batch * MIB);
      for (const busyMicros of [10_000_000, 0]) {
        now += 10_000;
        user += busyMicros;
        check();
      }
      return flags.calls.some(({ arguments: [flag] }) => flag === '--no-concurrent-array-buffer-sweeping');
    };
    assert.equal(collectsAfterBurst(20, 0), true);
    assert.equal(collectsAfterBurst(120, 2000), true);
    assert.equal(collectsAfterBurst(120, 16), false);
    assert.equal(collectsAfterBurst(1000, 2000), false);
  });
});
