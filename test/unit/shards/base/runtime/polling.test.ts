import assert from 'node:assert/strict';
import { access } from 'node:fs/promises';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  afterQuickPass,
  beginRead,
  endRead,
  notePolling,
  polledTime,
} from '../../../../../lib/queues/pass.js';
import { pollAfterInput } from '../../../../../shards/base/runtime/polling.js';
import { needsLinux } from '../../../../support/linux.js';

/** A due timer or other input prevents a single poll, so each case has several chances. */
const READS = 20;

describe('polling after input', () => {
  beforeEach(function () {
    needsLinux(this, 'polling');
    pollAfterInput(false);
  });
  afterEach(() => afterQuickPass(() => {}));

  /** Whether the process polls behind reads for which it has waited `waited` ms. */
  async function polls(waited: number, afterRead = (): void => {}): Promise<boolean> {
    for (let read = 0; read < READS; read++) {
      // This continues in the phase of the event loop that reads the sockets.
      await access('.');
      // A large read begins the wait anew, and asks for no poll.
      beginRead(Number.POSITIVE_INFINITY);
      endRead();
      notePolling(waited);
      beginRead(1);
      endRead();
      afterRead();
      const before = polledTime();
      await sleep(5);
      if (polledTime() > before) return true;
    }
    return false;
  }

  it('follows inputs that come closely', async () => {
    assert.equal(await polls(0.3), true);
  });

  it('does not begin under a CPU quota', async () => {
    afterQuickPass(() => {});
    pollAfterInput(true);
    assert.equal(await polls(0.3), false);
  });

  it('costs an idle process nothing', async () => {
    assert.equal(await polls(5), false);
  });

  it('lets no other work wait', async () => {
    assert.equal(await polls(0.3, () => void setImmediate(() => {})), false);
  });
});
