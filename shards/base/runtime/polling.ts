/**
 * Lets a shard wait awake for its next input, for a moment. A core that sleeps needs time to wake, and then finds its
 * caches cold. The shard polls only while inputs follow each other closely, and nobody else wants its core.
 */
import { hasCpuQuota } from '../../../lib/config/cgroup.js';
import { linuxCall } from '../../../lib/libc.js';
import { afterQuickPass, notePolling } from '../../../lib/queues/pass.js';

/** The longest poll (ms). */
const WINDOW = 0.7;
/** After a shorter wait (ms), a core wakes at once and its caches are warm. */
const SHORT_WAIT = 0.1;
/** A step of a poll that takes this long (ms) has lost its core to another thread. */
const LOST_CORE = 0.03;
/** Polling rests for `REST` ms once more than `MOST_LOST` of `TRIAL` polls have lost their core. */
const TRIAL = 64;
const MOST_LOST = 8;
const REST = 1000;
const POLLIN = 1;

/** Does nothing outside Linux, and under a CPU quota, which polling would use up. */
export function pollAfterInput(hasQuota = hasCpuQuota()): void {
  const loop: unknown = linuxCall('void *uv_default_loop()')?.();
  if (!loop || hasQuota) return;
  const timeoutOf = linuxCall('int uv_backend_timeout(void *loop)')!;
  const poll = linuxCall('int poll(void *descriptors, ulong count, int timeout)')!;
  const giveWay = linuxCall('int sched_yield()')!;
  const watched = Buffer.alloc(8);
  watched.writeInt32LE(linuxCall('int uv_backend_fd(void *loop)')!(loop), 0);
  watched.writeInt16LE(POLLIN, 4);
  let isScheduled = false;
  let [polls, lost, restsUntil] = [0, 0, 0];

  const wait = (): void => {
    isScheduled = false;
    const began = performance.now();
    const end = began + Math.min(WINDOW, timeoutOf(loop) >>> 0);
    let now = began;
    let hasLost = false;
    while (now < end && !hasLost && poll(watched, 1, 0) === 0) {
      giveWay();
      const before = now;
      now = performance.now();
      hasLost = now - before > LOST_CORE;
    }
    notePolling(now - began);
    if (hasLost) lost++;
    if (lost > MOST_LOST) restsUntil = now + REST;
    if (lost > MOST_LOST || ++polls === TRIAL) polls = lost = 0;
  };

  afterQuickPass((waited) => {
    if (isScheduled || waited < SHORT_WAIT || waited > WINDOW || performance.now() < restsUntil) return;
    isScheduled = true;
    // Without `unref`, the loop would count this call as other work.
    setImmediate(wait).unref();
  });
}
