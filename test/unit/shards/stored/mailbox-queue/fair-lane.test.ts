import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { standInFrame } from '../../../../support/stand-in-frame.js';
import { FRAME, POLICY, Rig } from './mailbox-rig.js';

const NEVER = Number.POSITIVE_INFINITY;

class FairRig extends Rig {
  readonly worker = this.consumer(100_000);

  /** `who` is "asker/tenant", "asker", or '' for a plain job. Returns the offset. */
  submit(who: string, key = '', frame: Uint8Array = FRAME): number {
    const [asker, tenant] = who.split('/');
    this.party = who === '' ? null : { asker, tenant };
    return this.put(2, NEVER, key, 0, frame).offset;
  }

  /** Goes on at the skip limit, as the dispatcher does. */
  next(): number | null {
    const { dues } = this;
    return this.take(this.worker) ?? (this.dues > dues ? this.next() : null);
  }

  run(most = NEVER): number[] {
    const done: number[] = [];
    while (done.length < most) {
      const offset = this.next();
      if (offset === null) break;
      this.mailbox.ack(this.worker, offset, this.now);
      done.push(offset);
    }
    return done;
  }
}

interface Job {
  readonly offset: number;
  readonly who: string;
  readonly key: string;
  readonly at: number;
}

const askerOf = (who: string): string => who.split('/')[0];

/** Turns without keys, on sets in the order of their insertion. */
class Model {
  readonly #askers = new Set<string>();
  readonly #tenants = new Set<string>();

  follow(waiting: Job[], served: Job | undefined): void {
    const update = (set: Set<string>, nameOf: (who: string) => string): void => {
      const names = waiting.map(({ who }) => nameOf(who));
      if (served) set.delete(nameOf(served.who));
      for (const name of set) if (!names.includes(name)) set.delete(name);
      for (const name of names) set.add(name);
    };
    update(this.#askers, askerOf);
    update(this.#tenants, (who) => who);
  }

  next(waiting: Job[]): Job | undefined {
    const [asker] = this.#askers;
    const tenant = [...this.#tenants].find((who) => askerOf(who) === asker);
    return waiting.find(({ who }) => who === tenant);
  }
}

describe('turns in a mailbox', () => {
  for (const keys of [[''], ['', 'red', 'blue']])
    it(
      keys.length === 1 ? 'follow the model' : 'keep the order of keys, and hold back no job that could run',
      async () => {
        const step = fc.tuple(
          fc.constantFrom('put', 'put', 'put', 'take', 'take', 'ack', 'release', 'withdraw'),
          fc.constantFrom('', 'a', 'a/x', 'a/y', 'b/x', 'c'),
          fc.constantFrom(...keys),
          fc.nat(),
        );
        const property = fc.property(fc.array(step, { maxLength: 200, size: 'max' }), (steps) => {
          const rig = new FairRig();
          const { mailbox, worker } = rig;
          const model = new Model();
          const jobs: Job[] = [];
          const running = new Set<Job>();
          const waiting = () => jobs.filter((job) => !running.has(job));
          const mayRun = (job: Job) => job.key === '' || jobs.find(({ key }) => key === job.key) === job;
          for (const [what, who, key, pick] of steps) {
            let served: Job | undefined;
            const some = what === 'withdraw' ? jobs : [...running];
            const job = some[pick % some.length];
            if (what === 'put') jobs.push({ at: ++rig.wall, offset: rig.submit(who, key), who, key });
            else if (what === 'take') {
              const offset = rig.next();
              served = waiting().find((one) => one.offset === offset);
              if (keys.length === 1) assert.equal(served, model.next(waiting()));
              assert.ok(served ? mayRun(served) : offset === null && !waiting().some(mayRun));
              if (served) running.add(served);
            } else if (job !== undefined) {
              if (what === 'release') mailbox.release(worker, job.offset);
              else if (what === 'ack') mailbox.ack(worker, job.offset, 0);
              else mailbox.withdraw(mailbox.find(job.offset)!);
              if (what !== 'release') jobs.splice(jobs.indexOf(job), 1);
              running.delete(job);
            }
            model.follow(waiting(), served);
            if (keys.length === 1) assert.equal(mailbox.oldest, waiting()[0]?.at ?? null);
          }
          for (const { offset } of running) mailbox.ack(worker, offset, 0);
          assert.equal(rig.run().length, waiting().length);
        });
        await fc.assert(property, { seed: 64, numRuns: 200 });
      },
    );

  it('alternate between a packed backlog and one task at a time', () => {
    for (const other of ['a/y', 'b', '']) {
      const rig = new FairRig();
      for (let i = 0; i < 3000; i++) rig.submit('a/x');
      assert.ok(rig.mailbox.pack() > 0);
      rig.mailbox.withdraw(rig.mailbox.find(3000)!);
      for (let i = 1; i < 3000; i++) {
        const offset = rig.submit(other);
        assert.deepEqual(rig.run(2), [i, offset]);
      }
    }
  });

  it('let a task wait only for its key, also behind packed plain jobs', () => {
    for (const who of ['', 'a']) {
      const rig = new FairRig();
      for (let i = 1; i <= 3000; i++) rig.submit(who, i === 1500 ? 'red' : '');
      rig.mailbox.pack();
      const task = rig.submit('b', 'red');
      rig.mailbox.claim(task, rig.worker.name);
      assert.equal(rig.mailbox.takeClaimed(0), null);
      assert.deepEqual(rig.run().slice(1499, 1501), [1500, task]);
    }
  });

  it('expire the tasks of 10,000 tenants by age', () => {
    const rig = new FairRig();
    const start = rig.wall;
    rig.submit('a/0');
    for (let i = 0; i < 10_000; i++, rig.wall++) rig.submit(`a/${i}`);
    rig.wall = start;
    rig.run(1);
    assert.equal(rig.mailbox.expiresAt, start + POLICY.maxAge);
    rig.mailbox.find(2)!.readyAt += 20_000;
    assert.equal(rig.mailbox.expire(start + POLICY.maxAge + 5000, NEVER), 5000);
    assert.equal(rig.mailbox.oldest, start + 5001);
  });

  it('hold for tasks that wake', () => {
    const rig = new FairRig();
    const sleepers = [1, 2, 3].map(() => rig.mailbox.find(rig.submit('a'))!);
    for (const entry of sleepers) rig.mailbox.suspend(entry, NEVER);
    for (const entry of sleepers) rig.mailbox.wake(entry, rig.wall);
    assert.equal(rig.submit('b'), rig.run()[1]);
  });

  it('give a reader a set-aside task before the backlog of another asker', () => {
    const rig = new FairRig();
    for (let i = 0; i < 5; i++) rig.submit('a');
    const large = rig.submit('b', '', standInFrame(1_000_000));
    assert.deepEqual(rig.run(2), [1, 2]);
    rig.worker.readsStandIns = true;
    assert.deepEqual(rig.run(), [large, 3, 4, 5]);
  });

  it('probe with a fresh task of any queue that is the first of its key', () => {
    const rig = new FairRig();
    rig.mailbox.find(rig.submit('a', 'red'))!.failures = 1;
    rig.submit('b', 'red');
    const fresh = rig.submit('c');
    const { breaker } = rig.worker;
    breaker.adopt({ failures: 1, window: 1000, coolDown: 0, slowAck: 0 });
    breaker.failed(0, 'nack', false, 0);
    assert.ok(breaker.admits(0) && breaker.state === 'half-open');
    assert.equal(rig.next(), fresh);
  });
});
