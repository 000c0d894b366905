import assert from 'node:assert/strict';
import { Admission } from '../../../discovery/admission.js';
import { DIALER_TIMING, Dialer, DialRefusal, type Source } from '../../../discovery/network/dialer.js';
import { Twins } from '../../../discovery/network/twins.js';

describe('the admission of a node', () => {
  /** Addresses whose nodes refuse this one. The other addresses are unreachable. */
  let refusing: Set<string>;
  let dialer: Dialer;
  let admission: Admission;
  let errors: string[];
  let now: number;

  function begin(source: Source, ...addresses: string[]): void {
    const dial = async (address: string): Promise<string> => {
      throw refusing.has(address)
        ? new DialRefusal('MESH_REFUSED', `${address} says no`, true)
        : new Error('down');
    };
    const ignore = (): void => {};
    const network = {
      dial,
      isOwn: () => false,
      isConnected: () => false,
      onUnreachable: ignore,
      onReachable: ignore,
      onRefusal: ignore,
    };
    dialer = new Dialer('a', network, DIALER_TIMING, () => 0.5);
    admission = new Admission(dialer, { info: ignore, error: (_, line) => errors.push(line) }, now);
    for (const address of addresses) dialer.know(address, source === 'join' ? null : address, source, now);
  }

  /** Lets half a minute pass, and returns the refusal. */
  async function pass({ isLinked = false, isVisited = false } = {}): Promise<string | null> {
    for (const end = now + 30_000; now < end; now += 250) {
      dialer.tick(now);
      await new Promise(setImmediate);
      if (isVisited) admission.visited(now);
      admission.check(isLinked, () => !dialer.isSeeking, now);
    }
    return admission.refusal;
  }

  beforeEach(() => {
    refusing = new Set();
    errors = [];
    now = 0;
  });

  for (const source of ['join', 'learned'] as const)
    it(`is denied at the start when one node refuses (${source}), until the node has a link`, async () => {
      refusing.add('b');
      begin(source, 'b', 'c');
      assert.equal(await pass({ isVisited: true }), 'the cluster refuses this node: b says no');
      assert.equal(await pass({ isLinked: true }), null);
      assert.deepEqual(errors, ['mesh: not ready, because the cluster refuses this node: b says no']);
    });

  it('is denied again when the seed that refused it comes back', async () => {
    refusing.add('b');
    begin('join', 'b');
    assert.notEqual(await pass(), null);
    refusing.clear();
    assert.equal(await pass(), null);
    refusing.add('b');
    assert.notEqual(await pass({ isVisited: true }), null);
  });

  it('is granted beside another cluster on the LAN', async () => {
    refusing = new Set(['b', 'c']);
    begin('lan', 'b', 'c');
    assert.equal(await pass(), null);
  });

  it('is granted for a first node that one misconfigured node tries to join', async () => {
    begin('join', 'b', 'c');
    assert.equal(await pass(), null);
    refusing.add('b');
    assert.equal(await pass({ isVisited: true }), null);
    assert.deepEqual(errors, []);
  });

  it('is denied when its seed comes up later and refuses it', async () => {
    begin('join', 'b');
    assert.equal(await pass(), null);
    refusing.add('b');
    assert.notEqual(await pass(), null);
  });

  it('is denied for a member only when it has no link, and two nodes refuse it', async () => {
    begin('join', 'b', 'c');
    dialer.know('address of b', 'b', 'learned', now);
    await pass({ isLinked: true });
    refusing = new Set(['b', 'address of b']);
    assert.equal(await pass(), null);
    refusing.add('c');
    assert.equal(await pass({ isLinked: true }), null);
    assert.notEqual(await pass(), null);
  });
});

describe('processes with one key', () => {
  it('are twins only while the earlier one is heard beside the later one', () => {
    const twins = new Twins();
    twins.heard('key', 'first', 0);
    twins.heard('key', 'second', 1000);
    // The last words of a process that was restarted.
    twins.heard('key', 'first', 1200);
    assert.equal(twins.isCopy('key', 'second', 1300), false);
    twins.heard('key', 'first', 3000);
    twins.heard('key', 'second', 3000);
    assert.deepEqual(
      [twins.isCopy('key', 'first', 3000), twins.isCopy('key', 'second', 3000)],
      [false, true],
    );
    assert.equal(twins.isCopy('key', 'second', 9000), false);
  });

  it('keep their roles when the original restarts', () => {
    const twins = new Twins();
    const isCopyAt = (process: string, now: number): boolean => {
      twins.heard('key', process, now);
      return twins.isCopy('key', process, now);
    };
    isCopyAt('original', 0);
    isCopyAt('copy', 1000);
    isCopyAt('original', 3000);
    assert.equal(isCopyAt('copy', 3000), true);
    assert.equal(isCopyAt('restarted', 10_000), false);
    assert.equal(isCopyAt('copy', 13_000), true);
    assert.equal(isCopyAt('restarted', 14_000), false);
    // The copy has been alone for long, so it is the original now.
    assert.equal(isCopyAt('copy', 80_000), false);
    twins.forget(80_000);
    isCopyAt('third', 80_500);
    assert.deepEqual([isCopyAt('copy', 82_000), isCopyAt('third', 82_000)], [false, true]);
  });
});
