import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDead, thisProcess } from '../../../../../shards/base/memory/owner.js';
import { needsLinux } from '../../../../support/linux.js';

describe('owner', () => {
  it('is dead when its process ended or its id was reused, but not when out of sight', () => {
    const owner = thisProcess();
    assert.equal(isDead(owner), false);
    assert.equal(isDead({ ...owner, start: owner.start + 1 }), true);
    // Ids end below 2^22.
    assert.equal(isDead({ ...owner, pid: 1 << 23 }), true);
    assert.equal(isDead({ ...owner, pid: 1 << 23, namespace: owner.namespace + 1 }), false);
  });

  it('is dead when its process has ended and the parent has not noticed', async function () {
    needsLinux(this, '/proc');
    const parent = spawn('sh', ['-c', 'sleep 60 & echo $!; exec sleep 60']);
    try {
      const [line] = (await once(parent.stdout, 'data')) as [Buffer];
      const pid = Number(line);
      const stat = (id: number | undefined) => readFileSync(`/proc/${id}/stat`, 'latin1').split(' ');
      // The shell itself would notice.
      while (stat(parent.pid)[1] !== '(sleep)') await sleep(5);
      const owner = { ...thisProcess(), pid, start: Number(stat(pid)[21]) };
      assert.equal(isDead(owner), false);
      process.kill(pid, 'SIGKILL');
      while (stat(pid)[2] !== 'Z') await sleep(5);
      assert.equal(isDead(owner), true);
    } finally {
      parent.kill();
    }
  });
});
