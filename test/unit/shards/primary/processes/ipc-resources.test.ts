import assert from 'node:assert/strict';
import { once } from 'node:events';
import { existsSync, readdirSync, watch } from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import os from 'node:os';
import { basename } from 'node:path';
import { mock } from 'node:test';
import { type BrokerConfig, makeConfig } from '../../../../../lib/config/index.js';
import { FlowbusError } from '../../../../../lib/errors.js';
import { SHARED_MEMORY_DIR } from '../../../../../shards/base/memory/folder.js';
import { sizeSegment } from '../../../../../shards/base/memory/layout.js';
import {
  type IpcResources,
  prepareIpcResources,
  type SharedMemory,
} from '../../../../../shards/primary/processes/ipc-resources.js';
import { needsLinux } from '../../../../support/linux.js';
import { tempDir } from '../../../../support/temp-dir.js';

describe('IPC resources', () => {
  const callersTmp = process.env.TMPDIR;
  let messages: string[];
  let tmp: string;
  const line = (_: object, message: string) => messages.push(message);
  const log = { debug: line, info: line, warn: line, error: line };

  beforeEach(() => {
    messages = [];
    tmp = tempDir('test');
    process.env.TMPDIR = tmp;
  });

  afterEach(() => {
    if (callersTmp === undefined) delete process.env.TMPDIR;
    else process.env.TMPDIR = callersTmp;
  });

  /** Fake shared memory that works or fails, and records its calls. */
  function memory(works: boolean, calls: string[] = []): SharedMemory {
    return {
      probe: () => Promise.resolve(works),
      removeStale: () => ['/stale'],
      create(instance, { workers, historyBytes, retainedBytes }) {
        calls.push(`create ${instance} ${workers} ${historyBytes} ${retainedBytes}`);
        return '/segment';
      },
      open: () => ({ fd: -1, reserve: () => Promise.resolve(), close() {} }),
      remove: (path) => calls.push(`remove ${path}`),
    };
  }

  function prepare(links: BrokerConfig['links'], sharedMemory: SharedMemory): Promise<IpcResources> {
    return prepareIpcResources(makeConfig({ links, shards: 3 }), 3, 'i1', log, sharedMemory);
  }

  it('fall back to Unix sockets when shared memory is too small, unless it is required', async () => {
    const small: SharedMemory = {
      ...memory(true),
      create() {
        throw new FlowbusError('SHARED_MEMORY_FULL');
      },
    };
    const ipc = await prepare('auto', small);
    ipc.remove();
    assert.equal(ipc.linkKind, 'unix-socket');
    assert.match(messages.join('\n'), /too little shared memory/);
    await assert.rejects(prepare('shared-memory', small), { code: 'SHARED_MEMORY_FULL' });
  });

  it('use shared memory when the probe works, and remove stale segments and their own', async () => {
    const calls: string[] = [];
    const ipc = await prepare('auto', memory(true, calls));
    assert.deepEqual([ipc.linkKind, ipc.segmentPath, ipc.counterFile], ['shared-memory', '/segment', null]);
    assert.ok(existsSync(ipc.socketsDir));
    assert.match(messages.join('\n'), /dead instances[\s\S]*links are shared memory/);
    ipc.remove();
    assert.ok(!existsSync(ipc.socketsDir));
    assert.deepEqual(calls, ['create i1 3 0 50331648', 'remove /segment']);
  });

  it('use Unix sockets and a counter file when the probe fails, and log it', async () => {
    const ipc = await prepare('auto', memory(false));
    assert.deepEqual([ipc.linkKind, ipc.segmentPath], ['unix-socket', null]);
    assert.ok(existsSync(String(ipc.counterFile)));
    assert.match(messages.join('\n'), /links are Unix sockets: the probe .* failed/);
    ipc.remove();
    assert.deepEqual(readdirSync(tmp), []);
  });

  it('use Unix sockets without a probe when so configured', async () => {
    const sharedMemory = { ...memory(true), probe: () => assert.fail('probed') };
    const ipc = await prepare('unix-socket', sharedMemory);
    assert.equal(ipc.linkKind, 'unix-socket');
    ipc.remove();
  });

  it('fail when shared memory is required and does not work', async () => {
    await assert.rejects(prepare('shared-memory', memory(false)), {
      code: 'BAD_CONFIG',
      message: /^links shared-memory: /,
    });
    assert.deepEqual(readdirSync(tmp), []);
  });

  it('lower the default retainedSize to fit a small container, and log it', async () => {
    const small: SharedMemory = {
      ...memory(true),
      create: (_, needs) => String(sizeSegment({ ...needs, metricsBytes: 0, free: 2 ** 26 }).retainedBytes),
    };
    const ipc = await prepare('auto', small);
    ipc.remove();
    assert.equal(ipc.segmentPath, String(24 * 2 ** 20));
    assert.match(messages.join(), /retainedSize was lowered/);
    const config = makeConfig({ retainedSize: 2 ** 26 });
    await assert.rejects(prepareIpcResources({ ...config, links: 'shared-memory' }, 3, 'i1', log, small), {
      code: 'SHARED_MEMORY_FULL',
    });
  });

  it('report full shared memory, and leave nothing behind', async () => {
    const full = new FlowbusError('SHARED_MEMORY_FULL', 'needs 7 bytes');
    const sharedMemory: SharedMemory = {
      ...memory(true),
      create() {
        throw full;
      },
    };
    await assert.rejects(prepare('shared-memory', sharedMemory), full);
    assert.deepEqual(readdirSync(tmp), []);
  });

  it('skip the probe in a process that has seen shared memory work', async function () {
    if (!existsSync(SHARED_MEMORY_DIR)) this.skip();
    const again = () => prepareIpcResources(makeConfig({ links: 'auto', shards: 1 }), 1, 'i2', log);
    const first = await again();
    first.remove();
    if (first.linkKind !== 'shared-memory') this.skip();
    const made: (string | null)[] = [];
    const watcher = watch(SHARED_MEMORY_DIR, (_, name) => made.push(name));
    const second = await again();
    second.remove();
    // A probe's file would have come before the segment's.
    const segment = basename(String(second.segmentPath));
    while (!made.includes(segment)) await once(watcher, 'change');
    watcher.close();
    assert.deepEqual(
      made.filter((name) => name?.startsWith(`flowbus-probe-${process.pid}-`)),
      [],
    );
  });

  it('are sized against the free shared memory of this machine', async function () {
    needsLinux(this, 'os.freemem');
    mock.method(os, 'freemem', () => 1_000_000);
    syncBuiltinESMExports();
    try {
      await assert.rejects(
        prepareIpcResources(makeConfig({ links: 'shared-memory', shards: 3 }), 3, 'i1', log),
        {
          code: 'SHARED_MEMORY_FULL',
          message: /: \d+ bytes are needed, 1000000 are free\./,
        },
      );
    } finally {
      mock.restoreAll();
      syncBuiltinESMExports();
    }
    assert.deepEqual(readdirSync(tmp), []);
  });
});
