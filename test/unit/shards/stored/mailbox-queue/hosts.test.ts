import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { Consumer, findSurplus } from '../../../../../shards/stored/mailbox-queue/consumer.js';
import type { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import type { Party } from '../../../../../shards/stored/mailbox-queue/party.js';
import { Rig } from './mailbox-rig.js';

const NEVER = Number.POSITIVE_INFINITY;

class HostRig extends Rig {
  readonly hosts = new Map<number, string | undefined>();

  constructor() {
    super({ lease: 100_000, maxAge: 100_000 });
    Object.assign(this.owner, { hostOf: ({ offset }: MailboxEntry) => this.hosts.get(offset) });
  }

  worker(host: string | null, prefetch = 1): Consumer {
    const worker = this.consumer(prefetch, false, `worker-${this.serial}`);
    this.mailbox.setHost(worker, host === null ? null : { host, wait: 1000 });
    return worker;
  }

  submit(host?: string, party: Partial<Party> = {}, lane = 2, key = ''): number {
    this.party = { asker: 'ann', ...party };
    const { offset } = this.put(lane, NEVER, key);
    this.hosts.set(offset, host);
    return offset;
  }

  /** Leases what it can, as the dispatcher does. */
  dispatch(): void {
    while (this.mailbox.takeForHost(this.now) !== null);
    for (let dues = -1; dues !== this.dues;) {
      dues = this.dues;
      while (this.feed() !== null);
    }
  }

  /** Acks the worker's oldest job, and returns its offset. */
  finish(worker: Consumer): number {
    const { offset } = worker.leases.head!;
    this.mailbox.ack(worker, offset, this.now);
    this.dispatch();
    return offset;
  }
}

describe('Hosts of a mailbox', () => {
  let rig: HostRig;
  beforeEach(() => {
    rig = new HostRig();
  });

  it('keep a job and its key for an absent host, and let all others pass', () => {
    const workers = [rig.worker('b', 5), rig.worker(null, 5)];
    const [bound, behind] = [rig.submit('a', {}, 2, 'k'), rig.submit(undefined, {}, 2, 'k')];
    const free = [rig.submit(), rig.submit()];
    rig.dispatch();
    assert.deepEqual(workers.flatMap((one) => rig.unacked(one)).sort(), free);
    assert.equal(rig.mailbox.hosts!.missed, 'a');
    const worker = rig.worker('a');
    rig.dispatch();
    assert.deepEqual([rig.finish(worker), rig.finish(worker)], [bound, behind]);
  });

  it('serve a busy host by priority, and its tenants in turn', () => {
    const [worker] = [rig.worker('a'), rig.worker('b')];
    const batch = [1, 2, 3, 4].map(() => rig.submit('a', { tenant: 'batch' }));
    rig.dispatch();
    const [chat, urgent] = [rig.submit('a', { tenant: 'chat' }), rig.submit('a', { tenant: 'batch' }, 1)];
    rig.dispatch();
    const order = Array.from({ length: 6 }, () => rig.finish(worker));
    assert.deepEqual(order, [batch[0], urgent, batch[1], chat, batch[2], batch[3]]);
  });

  it("heed a tenant's limit that was reached while a job waited for its host", () => {
    const other = rig.worker('b');
    const bound = rig.submit('a', { concurrency: 1 });
    rig.submit('b', { concurrency: 1 });
    rig.dispatch();
    const worker = rig.worker('a');
    rig.dispatch();
    assert.deepEqual(rig.unacked(worker), []);
    rig.finish(other);
    assert.deepEqual(rig.unacked(worker), [bound]);
  });

  it('pass a refused job only to the other workers of its host', () => {
    const [old] = [rig.worker('a'), rig.worker('b')];
    const job = rig.mailbox.find(rig.submit('a'))!;
    rig.dispatch();
    assert.equal(rig.mailbox.refuse(job), false);
    const deployed = rig.worker('a');
    assert.equal(rig.mailbox.refuse(job), true);
    rig.mailbox.release(old, job.offset);
    rig.dispatch();
    assert.equal(job.consumer, deployed);
  });

  it('notice the end of a pause', () => {
    const worker = rig.worker('a');
    worker.isPaused = true;
    const job = rig.submit('a');
    rig.dispatch();
    worker.isPaused = false;
    rig.pass(8);
    rig.dispatch();
    assert.deepEqual(rig.unacked(worker), [job]);
  });

  it('give up a waiting job that is withdrawn or evicted', () => {
    rig.worker('b');
    const [first, second] = [rig.submit('a'), rig.submit('c')];
    rig.dispatch();
    rig.mailbox.withdraw(rig.mailbox.find(first)!);
    assert.equal(rig.mailbox.evict()?.offset, second);
    assert.equal(rig.mailbox.hosts!.missed, undefined);
  });

  it('look at as many workers for a delivery with 2,000 hosts as with 100', () => {
    const looksWith = (hosts: number): number => {
      rig = new HostRig();
      const workers = Array.from({ length: hosts }, (_, i) => rig.worker(`host-${i}`));
      for (let i = 0; i < 3 * hosts; i++) rig.submit(i % 3 ? `host-${Math.floor(i / 3)}` : `absent-${i}`);
      // The first search drops the hosts that have just become full.
      rig.dispatch();
      rig.submit();
      rig.dispatch();
      const looks = mock.method(Consumer.prototype, 'mayTake');
      for (let i = 0; i < 50; i++) {
        rig.submit(i % 2 ? 'host-7' : undefined);
        rig.dispatch();
        rig.finish(workers[i]);
        rig.finish(workers[i]);
      }
      const count = looks.mock.callCount();
      looks.mock.restore();
      return count;
    };
    assert.equal(looksWith(2000), looksWith(100));
  });

  it('look at as many workers for a join, a surplus and a leave with 2,000 hosts as with 100', () => {
    const looksWith = (hosts: number): number => {
      rig = new HostRig();
      const workers = Array.from({ length: hosts }, (_, i) => rig.worker(`host-${i}`, 4));
      for (const worker of workers) worker.readsStandIns = true;
      for (let i = 0; i < 3; i++) rig.submit('host-50');
      rig.dispatch();
      const surplus = () => findSurplus(rig.mailbox.consumers, rig.now, rig.mailbox.holders);
      // The first search drops the idle workers.
      surplus();
      const looked = new Set<Consumer>();
      for (const worker of workers)
        for (const field of ['name', 'inFlight'] as const) {
          const value = worker[field];
          Object.defineProperty(worker, field, { get: () => looked.add(worker) && value });
        }
      assert.deepEqual(surplus(), { consumer: workers[50], count: 3 });
      const visitor = rig.worker('visitor');
      rig.submit('visitor');
      rig.dispatch();
      rig.mailbox.detach(visitor, 'left', rig.wall, rig.now + 100);
      return looked.size;
    };
    assert.equal(looksWith(2000), looksWith(100));
  });
});
