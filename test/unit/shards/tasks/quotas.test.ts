import assert from 'node:assert/strict';
import type { Quota, QuotaCall } from '../../../../lib/wire/quota.js';
import type { AgentRecord } from '../../../../shards/live/directory.js';
import { Quotas } from '../../../../shards/tasks/quotas/quotas.js';

describe('the rule of a quota', () => {
  let now: number;
  let home: Quotas;
  let quota: Quota;
  /** When each ticket was granted, in that order. */
  let granted: Record<string, number>;
  let repeats: (() => void)[];
  let records: Record<string, Pick<AgentRecord, 'state' | 'session'>>;

  function begin(limits: Partial<Quota>): void {
    [now, granted, repeats, records, quota] = [0, {}, [], {}, { name: 'q', ...limits }];
    const directory = { get: (id: string) => records[id] ?? { state: 'online', session: 's' } };
    home = new Quotas({ node: 'a', resumeWindow: 5000, directory, now: () => now });
  }

  type Extras = Partial<QuotaCall> & { agentId?: string; session?: string; once?: true };
  const sender =
    (action: QuotaCall['action']) =>
    (ticket: string, extras: Extras = {}): void => {
      const { agentId = 'w', session = 's', once, ...rest } = extras;
      home.call(
        { agentId, session },
        { call: 'quota', action, quota, ticket, tokens: 0, ...rest },
        (answer) => {
          if (action !== 'take') return;
          if (answer.granted) granted[ticket] ??= now;
          else if (!once) repeats.push(() => take(ticket, extras));
        },
      );
    };
  const [take, renew, settle] = [sender('take'), sender('renew'), sender('settle')];
  const summary = () => home.list().quotas[0];

  function pass(ms: number): void {
    for (const end = now + ms; now < end;) {
      now += 250;
      for (const repeat of repeats.splice(0)) repeat();
      home.check();
    }
  }

  it('holds one minute of requests, and refills evenly', () => {
    begin({ requests: 240 });
    take('early');
    pass(100_000);
    for (let i = 0; i < 242; i++) take(`t${i}`);
    pass(1000);
    assert.deepEqual([granted.t239, granted.t240, granted.t241], [100_000, 100_250, 100_500]);
    assert.equal(summary().used.requests, 242);
  });

  it('refunds a high estimate, and charges a low one once as a debt', () => {
    begin({ tokens: 60_000 });
    take('a', { tokens: 60_000 });
    take('b', { tokens: 50_000 });
    settle('a', { used: 10_000 });
    for (let i = 0; i < 2; i++) settle('b', { used: 53_000 });
    take('c', { tokens: 1000 });
    pass(5000);
    assert.deepEqual(granted, { a: 0, b: 0, c: 4000 });
    assert.equal(summary().used.tokens, 64_000);
  });

  it('refunds nothing for a cancelled wait', () => {
    begin({ tokens: 60_000 });
    for (const ticket of 'ab') take(ticket, { tokens: 60_000, once: true });
    settle('b', { tokens: 60_000, used: 0 });
    take('c', { tokens: 1000 });
    pass(1000);
    assert.deepEqual(granted, { a: 0, c: 1000 });
  });

  it('runs an oversized call at a full bucket, before later small ones, and bounds its debt', () => {
    begin({ tokens: 60_000 });
    take('first', { tokens: 35_000 });
    take('huge', { tokens: 1e12 });
    take('small', { tokens: 1000 });
    pass(340_000);
    assert.deepEqual(granted, { first: 0, huge: 35_000, small: 336_000 });
  });

  it('applies the lowest limit of the last minute', () => {
    begin({ concurrency: 5 });
    settle('other', { quota: { name: 'q', concurrency: 1 } });
    pass(55_000);
    for (const ticket of 'ab') take(ticket);
    pass(5000);
    assert.deepEqual(granted, { a: 55_000 });
    renew('a');
    assert.deepEqual(granted, { a: 55_000, b: 60_000 });
  });

  it('goes by lane, and then by the time waited', () => {
    begin({ concurrency: 1 });
    take('a');
    take('e', { lane: 3, waited: 9000 });
    take('d');
    take('c', { waited: 100 });
    take('b', { lane: 0 });
    assert.equal(summary().longestWait, 9000);
    for (const ticket of 'abcd') settle(ticket);
    assert.equal(Object.keys(granted).join(''), 'abcde');
  });

  it('pauses for five minutes at most, and resumes gradually', () => {
    begin({});
    settle('refused', { pause: 3_600_000 });
    pass(299_000);
    for (let i = 0; i < 100; i++) take(`t${i}`);
    pass(1000);
    assert.deepEqual(granted, { t0: 300_000 });
    pass(8000);
    assert.equal(summary().running, 100);
  });

  it('empties its buckets once after a takeover', () => {
    begin({ requests: 240 });
    take('a', { epoch: 'former' });
    pass(1000);
    take('b', { epoch: 'former' });
    assert.deepEqual(granted, { a: 250, b: 1000 });
  });

  for (const sign of ['an epoch', 'a lost node'])
    it(`lets running calls report back when ${sign} shows a takeover`, () => {
      begin({ concurrency: 2 });
      if (sign === 'a lost node') {
        home.setHomes([...'abcdefgh']);
        assert.notEqual(home.homeOf('q'), 'a');
        home.setHomes(['a']);
      }
      for (const ticket of 'ab') take(ticket, sign === 'an epoch' ? { epoch: 'former' } : {});
      pass(4750);
      renew('running');
      pass(2000);
      assert.deepEqual(granted, { a: 5000 });
    });

  it('sends its waiters on when another node becomes the home', () => {
    begin({ concurrency: 1 });
    for (const ticket of 'ab') take(ticket);
    home.setHomes([...'abcdefgh']);
    assert.deepEqual([repeats.length, home.list().total], [1, 0]);
  });

  it("revives no settled ticket, counts a repeat once, and lets nobody settle another's", () => {
    begin({});
    settle('a');
    take('a');
    renew('a');
    for (let i = 0; i < 2; i++) take('b');
    settle('b', { agentId: 'other' });
    assert.deepEqual([granted, summary().running, summary().used.requests], [{ b: 0 }, 1, 1]);
  });

  it('ends a ticket one lease after its last renewal, even that of a new session', () => {
    begin({ concurrency: 1 });
    take('a', { agentId: 'back' });
    take('b');
    records.back = { state: 'online', session: 'new' };
    pass(5000);
    renew('a', { agentId: 'back', session: 'new' });
    pass(31_000);
    assert.equal(granted.b, 35_000);
  });

  it('drops the waits of a dead worker first, and its tickets after the resume window', () => {
    begin({ concurrency: 1 });
    for (const ticket of 'ab') take(ticket, { agentId: 'dead', once: true });
    take('c');
    records.dead = { state: 'suspect', session: 's' };
    pass(1000);
    assert.equal(summary().waiting, 1);
    records.dead = { state: 'online', session: 'restarted' };
    pass(6000);
    assert.deepEqual(granted, { a: 0, c: 6000 });
  });

  it('bounds what one agent keeps, and forgets idle quotas', () => {
    begin({});
    for (let i = 0; i < 16_384; i++) take(`t${i}`, { quota: { name: `q${i % 1024}` } });
    assert.throws(() => take('x'), /8192 quotas/);
    take('other', { agentId: 'other' });
    assert.throws(() => take('x'), /131072 tickets/);
    assert.ok(JSON.stringify(home.list()).length < 100_000);
    now += 120_000;
    home.check();
    assert.equal(home.list().total, 0);
    take('x');
    assert.equal(granted.x, now);
  });
});
