import assert from 'node:assert/strict';
import {
  DIALER_TIMING,
  Dialer,
  type DialerNetwork,
  MAX_CANDIDATES,
} from '../../../../discovery/network/dialer.js';

/** A fake network: the peer at each address, and the addresses that were dialled. */
class Switchboard implements DialerNetwork {
  readonly answers = new Map<string, string>();
  readonly connected = new Set<string>();
  readonly dialled: string[] = [];
  readonly told: string[] = [];

  async dial(address: string): Promise<string> {
    this.dialled.push(address);
    const peer = this.answers.get(address);
    if (peer === undefined) throw new Error('nobody there');
    this.connected.add(peer);
    return peer;
  }

  isConnected(peer: string): boolean {
    return this.connected.has(peer);
  }

  isOwn(address: string): boolean {
    return address === 'me';
  }

  onUnreachable(address: string, reason: Error): void {
    this.told.push(`${address}: ${reason.message}`);
  }

  onRefusal(): void {}

  onReachable(address: string): void {
    this.told.push(`${address}: joined`);
  }
}

describe('Dialer', () => {
  let board: Switchboard;
  let dialer: Dialer;
  let now: number;

  beforeEach(() => {
    board = new Switchboard();
    dialer = new Dialer('m', board, DIALER_TIMING, () => 0.5);
    now = 0;
  });

  /** Advances the time, and returns the addresses dialled meanwhile. */
  async function pass(time: number): Promise<string[]> {
    const before = board.dialled.length;
    for (const end = now + time; now < end; now += 250) {
      dialer.tick(now);
      await new Promise((resolve) => setImmediate(resolve));
    }
    return board.dialled.slice(before);
  }

  it('retries a join address forever with backoff, and reports it once', async () => {
    dialer.know('seed', null, 'join', now);
    const quick = await pass(5000);
    await pass(60_000);
    const slow = await pass(20_000);
    assert.ok(quick.length > 4 && slow.length >= 3 && slow.length <= 5, `${quick.length} ${slow.length}`);
    assert.deepEqual(board.told, ['seed: nobody there']);
    assert.deepEqual(dialer.unanswered(), ['seed']);
    board.answers.set('seed', 'z');
    await pass(DIALER_TIMING.slowest * 1.5);
    assert.deepEqual(board.told, ['seed: nobody there', 'seed: joined']);
    assert.deepEqual(dialer.unanswered(), []);
    assert.deepEqual(await pass(60_000), []);
  });

  it('counts a join address as answered when its peer dials first', async () => {
    dialer.know('seed', null, 'join', now);
    await pass(5000);
    board.connected.add('z');
    dialer.know('seed', 'z', 'learned', now);
    assert.deepEqual(await pass(250), []);
    assert.deepEqual(dialer.unanswered(), []);
    assert.deepEqual(board.told, ['seed: nobody there', 'seed: joined']);
    board.connected.clear();
    dialer.lost('z', now);
    await pass(10_000);
    assert.deepEqual(dialer.unanswered(), []);
    assert.equal(board.told.length, 2);
  });

  it('seeks until every known peer has answered at one of its addresses', async () => {
    assert.ok(!dialer.isSeeking);
    dialer.know('seed', null, 'join', now);
    dialer.know('own', null, 'join', now);
    for (const address of ['near', 'unreachable']) dialer.know(address, 'z', 'learned', now);
    board.answers.set('own', 'm').set('near', 'z');
    await pass(1500);
    assert.ok(dialer.isSeeking);
    board.answers.set('seed', 's');
    await pass(5000);
    assert.ok(!dialer.isSeeking);
  });

  it('stops waiting for an address after four failures, but keeps dialling it', async () => {
    dialer.know('down', null, 'join', now);
    const attempts = () => board.dialled.filter((address) => address === 'down').length;
    while (attempts() < 4) {
      assert.ok(dialer.isSeeking);
      await pass(100);
    }
    await pass(100);
    assert.ok(!dialer.isSeeking);
    await pass(10_000);
    assert.ok(attempts() > 4);
  });

  it('redials at once as the lower peer id, and later as the higher one', async () => {
    for (const [address, peer] of [
      ['low', 'a'],
      ['high', 'z'],
    ]) {
      board.answers.set(address, peer);
      dialer.know(address, peer, 'learned', now);
    }
    assert.deepEqual((await pass(10_000)).sort(), ['high', 'low']);
    board.connected.clear();
    for (const peer of ['a', 'z']) dialer.lost(peer, now);
    assert.deepEqual(await pass(DIALER_TIMING.courtesy), ['high']);
    assert.deepEqual(await pass(2 * DIALER_TIMING.courtesy), ['low']);
  });

  it('forgets a node that has left, but keeps its join address', async () => {
    board.answers.set('one', 'z').set('two', 'z');
    dialer.know('one', null, 'join', now);
    await pass(250);
    dialer.know('two', 'z', 'learned', now);
    board.connected.clear();
    board.answers.clear();
    dialer.forget('z');
    assert.deepEqual([...new Set(await pass(10_000))], ['one']);
  });

  it('does not dial its own address again, whatever the source', async () => {
    board.answers.set('me', 'm');
    dialer.know('me', null, 'join', now);
    dialer.know('also me', 'm', 'learned', now);
    assert.deepEqual(await pass(10_000), ['me']);
    assert.deepEqual(dialer.unanswered(), []);
  });

  it('dials a shared address that has led to itself, until another node answers', async () => {
    board.answers.set('any', 'm');
    dialer.know('any', null, 'join', now);
    await pass(250);
    assert.ok(dialer.isSeeking);
    await pass(60_000);
    assert.deepEqual([dialer.isSeeking, dialer.unanswered()], [false, []]);
    board.answers.set('any', 'z');
    await pass(DIALER_TIMING.slowest);
    assert.ok(board.connected.has('z'));
  });

  it('neither waits for its own host name nor dials it often, once it has company', async () => {
    board.answers.set('my name', 'm').set('seed', 'z');
    for (const address of board.answers.keys()) dialer.know(address, null, 'join', now);
    await pass(250);
    assert.ok(!dialer.isSeeking);
    await pass(180_000);
    assert.deepEqual(await pass(60_000), ['my name']);
  });

  it('backs off from a peer that answers and disconnects at once', async () => {
    board.answers.set('there', 'z');
    dialer.know('there', 'z', 'learned', now);
    let dialled = 0;
    for (let i = 0; i < 240; i++) {
      dialled += (await pass(250)).length;
      board.connected.clear();
      dialer.lost('z', now);
    }
    assert.ok(dialled < 20, `${dialled} in a minute`);
  });

  it('leaves a node that refused it alone for a while', async () => {
    board.answers.set('there', 'z');
    dialer.know('there', 'z', 'learned', now);
    await pass(250);
    dialer.refused('z', now);
    board.connected.clear();
    dialer.lost('z', now);
    assert.deepEqual(await pass(9000), []);
    assert.deepEqual(await pass(2000), ['there']);
  });

  it('limits the known addresses, and eventually drops learned ones that fail', async () => {
    for (let i = 0; i < MAX_CANDIDATES + 10; i++) dialer.know(`${i}`, `p${i}`, 'learned', now);
    dialer.know('late', 'z', 'learned', now);
    board.answers.set('late', 'z');
    for (let i = 0; i < MAX_CANDIDATES; i++) dialer.forget(`p${i}`);
    assert.deepEqual(await pass(1000), []);
    dialer.know('gone', 'y', 'learned', now);
    await pass(4_000_000);
    assert.deepEqual(await pass(60_000), []);
  });
});
