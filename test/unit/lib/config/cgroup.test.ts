import assert from 'node:assert/strict';
import { basename } from 'node:path';
import { mock } from 'node:test';
import { hasCpuQuota, memoryLimit, usableCores, usableMemory } from '../../../../lib/config/cgroup.js';

const MIB = 1024 * 1024;

function machine(groups: string, files: Record<string, string | number>) {
  return (path: string) =>
    path === '/proc/self/cgroup' ? groups : String(files[path.replace('/sys/fs/cgroup/', '')] ?? '');
}

describe('the limits of a container', () => {
  it('counts the quota, rounded up, instead of the cores of the machine', () => {
    assert.equal(usableCores(machine('0::/\n', { 'cpu.max': '250000 100000\n' }), 64), 3);
    assert.equal(usableCores(machine('0::/\n', { 'cpu.max': '30000 100000\n' }), 64), 1);
    assert.equal(usableCores(machine('0::/\n', { 'cpu.max': '800000 100000\n' }), 4), 4);
  });

  it('finds the quota of a group above its own, and in version 1', () => {
    const nested = { 'pod/app/cpu.max': 'max 100000\n', 'pod/cpu.max': '200000 100000\n' };
    assert.equal(usableCores(machine('0::/pod/app\n', nested), 64), 2);
    const old = { 'cpu/cpu.cfs_quota_us': '400000\n', 'cpu/cpu.cfs_period_us': '100000\n' };
    assert.equal(usableCores(machine('5:cpuset:/\n4:cpu,cpuacct:/docker/ab12\n', old), 64), 4);
  });

  it('tells a CPU quota that is larger than the machine from none', () => {
    const hasQuota = (limit: string) => hasCpuQuota(machine('0::/\n', { 'cpu.max': `${limit} 100000` }));
    assert.deepEqual([hasQuota('6400000'), hasQuota('max')], [true, false]);
  });

  it('takes all cores and all free memory where nothing limits them', () => {
    const none = { 'cpu.max': 'max 100000', 'cpu/cpu.cfs_quota_us': -1, 'cpu/cpu.cfs_period_us': 100_000 };
    for (const groups of ['', '0::/\n', '4:cpu:/\n']) {
      const read = machine(groups, { ...none, 'memory.max': 'max', 'memory.current': MIB });
      assert.deepEqual([usableCores(read, 64), usableMemory(read, 900 * MIB)], [64, 900 * MIB]);
    }
  });

  it('reads the use only of groups that have a limit', () => {
    const read = machine('7:memory:/app\n0::/\n', {
      'memory/app/memory.limit_in_bytes': '9223372036854771712\n',
      'memory.max': 'max\n',
    });
    const spy = mock.fn(read);
    usableMemory(spy, MIB);
    assert.deepEqual(
      new Set(spy.mock.calls.map(({ arguments: [path] }) => basename(path))),
      new Set(['cgroup', 'memory.limit_in_bytes', 'memory.high', 'memory.max']),
    );
  });

  it('takes the lower of memory.high and memory.max', () => {
    for (const [high, max] of [
      [300 * MIB, 'max'],
      [300 * MIB, 512 * MIB],
      [512 * MIB, 300 * MIB],
    ]) {
      const files = { 'unit/memory.high': high, 'unit/memory.max': max, 'unit/memory.current': 100 * MIB };
      const read = machine('0::/unit\n', files);
      assert.deepEqual(memoryLimit(undefined, read, 9000 * MIB), { bytes: 300 * MIB, source: 'container' });
      assert.equal(usableMemory(read, 9000 * MIB), 200 * MIB);
    }
  });

  it('counts the page cache as free, but not shared memory', () => {
    const stat = `file ${450 * MIB}\nshmem ${50 * MIB}\ninactive_file ${300 * MIB}\nactive_file ${100 * MIB}\n`;
    const full = { 'memory.max': 512 * MIB, 'memory.current': 510 * MIB, 'memory.stat': stat };
    assert.equal(usableMemory(machine('0::/\n', full), 9000 * MIB), 402 * MIB);
    const old = {
      'memory/memory.limit_in_bytes': 512 * MIB,
      'memory/memory.usage_in_bytes': 512 * MIB,
      'memory/memory.stat': `inactive_file 0\ntotal_inactive_file ${300 * MIB}\n`,
    };
    assert.equal(usableMemory(machine('7:memory:/docker/ab12\n', old), 9000 * MIB), 300 * MIB);
  });
});
