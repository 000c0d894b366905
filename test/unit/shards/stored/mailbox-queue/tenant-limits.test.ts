import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { TICK } from '../../../../../shards/base/queues/timing-wheel.js';
import { Consumer } from '../../../../../shards/stored/mailbox-queue/consumer.js';
import { EntryState, MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { limitOf } from '../../../../../shards/stored/mailbox-queue/tenant-limits.js';
import { standInFrame } from '../../../../support/stand-in-frame.js';
import { FRAME, POLICY, Rig } from './mailbox-rig.js';

const NEVER = Number.POSITIVE_INFINITY;

interface Options {
  readonly lane?: number;
  readonly ttl?: number;
  readonly key?: string;
  readonly frame?: Uint8Array;
  readonly asker?: string;
  readonly isRetry?: boolean;
}

class LimitRig extends Rig {
  readonly worker = this.consumer(100_000);

  submit(tenant: string, concurrency?: number, options: Options = {}): number {
    const { lane = 2, ttl = NEVER, key = '', frame = FRAME, asker = 'ann', isRetry } = options;
    this.party = { asker, tenant, concurrency, isRetry };
    return this.put(lane, ttl, key, 0, frame).offset;
  }

  /** Leases all that the mailbox hands out. */
  takeAll(consumer = this.worker): number[] {
    const taken: number[] = [];
    for (let offset = this.take(consumer); offset !== null; offset = this.take(consumer)) taken.push(offset);
    return taken;
  }

  ack(offset: number): void {
    assert.ok(this.mailbox.ack(this.worker, offset, this.now));
  }

  setIdle(offset: number, isIdle: boolean): void {
    const job = this.mailbox.find(offset)!;
    limitOf(job)!.setIdle(job, isIdle);
  }

  isInLine(offset: number): boolean {
    const job = this.mailbox.find(offset)!;
    return limitOf(job)!.callbacksOf(job) !== undefined;
  }
}

describe("A mailbox with a tenant's limit", () => {
  let rig: LimitRig;
  beforeEach(() => {
    rig = new LimitRig({ lease: 100 * POLICY.maxAge });
  });

  it('passes over a full tenant, and hands out its jobs in order as places come free', () => {
    for (let i = 0; i < 4; i++) rig.submit('acme', 2);
    rig.submit('other');
    assert.deepEqual(rig.takeAll(), [1, 5, 2]);
    const { dues } = rig;
    rig.ack(2);
    assert.ok(rig.dues > dues);
    assert.deepEqual(rig.takeAll(), [3]);
    rig.mailbox.release(rig.worker, 1);
    assert.deepEqual(rig.takeAll(), [1]);
  });

  it('counts each asker apart, and neither counts nor holds a job without a limit', () => {
    rig.submit('acme');
    rig.submit('acme', 1);
    rig.submit('acme', 1);
    rig.submit('acme');
    rig.submit('acme', 1, { asker: 'bob' });
    assert.deepEqual(rig.takeAll().sort(), [1, 2, 4, 5]);
  });

  it('takes the latest limit, but not that of a retry, and interrupts nothing', () => {
    for (let i = 0; i < 4; i++) rig.submit('acme', 1);
    assert.deepEqual(rig.takeAll(), [1]);
    rig.submit('acme', 3);
    assert.deepEqual(rig.takeAll(), [2, 3]);
    rig.submit('acme', 2);
    rig.submit('acme', 9, { isRetry: true });
    rig.ack(1);
    assert.deepEqual([rig.takeAll(), rig.mailbox.inFlight], [[], 2]);
    rig.ack(2);
    assert.deepEqual(rig.takeAll(), [4]);
  });

  it('holds across priorities, and for a job that is about to expire', () => {
    rig.submit('acme', 1);
    rig.takeAll();
    rig.submit('acme', 1, { lane: 0 });
    rig.submit('acme', 1, { lane: 4, ttl: 5 * TICK });
    assert.deepEqual(rig.takeAll(), []);
    rig.pass(5 * TICK);
    assert.deepEqual(rig.expired, [3]);
    rig.ack(1);
    assert.deepEqual(rig.takeAll(), [2]);
  });

  it('holds for a job that was set aside, or is claimed', () => {
    rig.submit('acme', 1, { frame: standInFrame(1_000_000) });
    rig.submit('acme', 1);
    assert.deepEqual(rig.takeAll(), [2]);
    const reader = rig.consumer(10, false, 'reader');
    reader.readsStandIns = true;
    assert.deepEqual(rig.takeAll(reader), []);
    rig.mailbox.claim(1, 'reader');
    assert.equal(rig.mailbox.takeClaimed(rig.now), null);
    rig.ack(2);
    assert.deepEqual(rig.takeAll(reader), [1]);
  });

  it('holds for a job that waits for a consumer that has not refused it', () => {
    const other = rig.consumer(10, false, 'other');
    rig.submit('acme', 1);
    rig.submit('acme', 1);
    rig.takeAll();
    assert.ok(rig.mailbox.refuse(rig.mailbox.find(1)!));
    rig.mailbox.release(rig.worker, 1);
    assert.deepEqual(rig.takeAll(), [2]);
    assert.equal(rig.mailbox.takeRefused(rig.now), null);
    rig.ack(2);
    assert.deepEqual(rig.takeAll(other), [1]);
  });

  it('holds while new tasks wait for room', () => {
    rig.mailbox.gate = { shortage: 'memory', verdictOn: () => 'pass', onPass() {}, review() {} };
    for (let i = 0; i < 3; i++) rig.submit('acme', 1);
    rig.submit('other');
    assert.deepEqual(rig.takeAll(), [1, 4]);
    rig.ack(1);
    assert.deepEqual(rig.takeAll(), [2]);
  });

  it('lets no job overtake a held one with its key', () => {
    rig.submit('acme', 1);
    rig.submit('acme', 1, { key: 'red' });
    rig.submit('other', undefined, { key: 'red' });
    assert.deepEqual(rig.takeAll(), [1]);
    assert.ok(rig.mailbox.waitsForKey(rig.mailbox.find(3)!));
    rig.ack(1);
    assert.deepEqual(rig.takeAll(), [2]);
    rig.ack(2);
    assert.deepEqual(rig.takeAll(), [3]);
  });

  it('does not age held jobs, and still expires those of others', () => {
    rig.submit('acme', 1);
    rig.submit('acme', 1);
    rig.takeAll();
    rig.submit('other');
    rig.pass(2 * POLICY.maxAge);
    assert.deepEqual([rig.expired, rig.mailbox.oldest], [[3], null]);
    rig.ack(1);
    rig.pass(POLICY.maxAge - TICK);
    assert.deepEqual(rig.expired, [3]);
    rig.pass(TICK);
    assert.deepEqual(rig.expired, [3, 2]);
  });

  it('asks for no workers for jobs beyond the limit', () => {
    for (let i = 0; i < 50; i++) rig.submit('acme', 3);
    assert.equal(rig.mailbox.ready, 3);
    rig.takeAll();
    assert.equal(rig.mailbox.ready, 0);
  });

  it('frees the place of an idle handler, which then goes before woken jobs, and those before new ones', () => {
    for (let i = 0; i < 4; i++) rig.submit('acme', 1);
    rig.takeAll();
    rig.setIdle(1, true);
    assert.deepEqual(rig.takeAll(), [2]);
    const sleeper = rig.mailbox.find(2)!;
    rig.mailbox.suspend(sleeper, NEVER);
    assert.deepEqual(rig.takeAll(), [3]);
    rig.mailbox.wake(sleeper, rig.wall);
    rig.setIdle(1, false);
    assert.ok(rig.isInLine(1));
    rig.ack(3);
    assert.deepEqual([rig.takeAll(), rig.isInLine(1)], [[], false]);
    rig.ack(1);
    assert.deepEqual(rig.takeAll(), [2]);
  });

  it('counts a restored lease', () => {
    rig.submit('acme', 1);
    const job = new MailboxEntry().fill(2, 2, 'p', 't', '', FRAME, 0, FRAME.length, rig.wall, NEVER, 1);
    job.party = rig.party;
    job.heir = new Consumer(0, 'away', 0);
    rig.mailbox.putTaken(job, NEVER);
    assert.deepEqual(rig.takeAll(), []);
    rig.mailbox.withdraw(job);
    assert.deepEqual(rig.takeAll(), [1]);
  });

  it('keeps held jobs when a plain job comes, when they are packed, and gives them up to an eviction', () => {
    for (let i = 0; i < 3000; i++) rig.submit('acme', 1);
    rig.takeAll();
    assert.ok(rig.mailbox.pack() > 0);
    rig.party = null;
    rig.put();
    assert.deepEqual(rig.takeAll(), [3001]);
    rig.ack(3001);
    for (let offset = 1; offset < 2000; offset++) {
      rig.ack(offset);
      assert.deepEqual(rig.takeAll(), [offset + 1]);
    }
    while (rig.mailbox.evict() !== null);
    assert.equal(rig.mailbox.messages, 1);
  });

  it('finds the one free tenant among 10,000 full ones without a skip', () => {
    for (let i = 0; i < 20_000; i++) rig.submit(`t${i % 10_000}`, 1);
    assert.equal(rig.takeAll().length, 10_000);
    rig.ack(7777);
    const { dues } = rig;
    assert.deepEqual([rig.takeAll(), rig.dues], [[17_777], dues]);
  });

  it('never exceeds a limit or leaves a place unused, whatever happens to the jobs', () => {
    const action = fc.record({
      does: fc.constantFrom('submit', 'submit', 'ack', 'release', 'withdraw', 'idle', 'busy'),
      n: fc.nat(1000),
    });
    fc.assert(
      fc.property(fc.array(action, { minLength: 40, maxLength: 120 }), (actions) => {
        rig = new LimitRig();
        const idle = new Set<number>();
        for (const { does, n } of actions) {
          const jobs = [...rig.mailbox.entries()];
          const leased = rig.unacked(rig.worker);
          const offset = leased[n % leased.length];
          if (does === 'submit') rig.submit(`${1 + (n % 3)}`, 1 + (n % 3), { lane: n % 5 });
          else if (does === 'withdraw' && jobs.length > 0) rig.mailbox.withdraw(jobs[n % jobs.length]);
          else if (offset !== undefined) {
            if (does === 'idle') idle.add(offset);
            else idle.delete(offset);
            if (does === 'ack') rig.ack(offset);
            else if (does === 'release') rig.mailbox.release(rig.worker, offset);
            else rig.setIdle(offset, does === 'idle');
          }
          const { ready } = rig.mailbox;
          assert.equal(rig.takeAll().length, ready);
          for (const [tenant, own] of Map.groupBy(rig.mailbox.entries(), ({ party }) => party!.tenant)) {
            const wanting = own.filter((job) => !idle.has(job.offset));
            const running = wanting.filter(
              (job) => job.state === EntryState.leased && !rig.isInLine(job.offset),
            );
            assert.equal(running.length, Math.min(Number(tenant), wanting.length));
          }
        }
      }),
      { numRuns: 100 },
    );
  });
});
