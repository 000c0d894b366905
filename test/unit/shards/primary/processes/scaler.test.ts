import assert from 'node:assert/strict';
import { mock } from 'node:test';
import type { EngineProcess } from '../../../../../shards/primary/processes/engine-process.js';
import { Scaler } from '../../../../../shards/primary/processes/scaler.js';
import type { TurnTerms } from '../../../../../shards/serving/handover/departures.js';
import { until } from '../../../../support/until.js';

const MOST = 8;

class FakeShard {
  readonly slot: number;
  readonly turns: string[];
  live = true;
  readyAt = performance.now();
  connections = 0;
  busy = 0;
  meshBusy = 0;
  /** The answers to the next calls of `rebalance`. */
  left: number[] = [];
  terms: TurnTerms[] = [];

  constructor(slot: number, turns: string[]) {
    this.slot = slot;
    this.turns = turns;
  }

  async rebalance(active: number, terms: TurnTerms): Promise<number> {
    this.terms.push(terms);
    this.turns.push(`${this.slot} begins for ${active}`);
    await new Promise(setImmediate);
    this.turns.push(`${this.slot} ends`);
    return this.left.shift() ?? 0;
  }
}

describe('Scaler', () => {
  let shards: FakeShard[];
  let woken: number[];
  let turns: string[];
  let scaler: Scaler;

  function begin(least: number, { calmTime = 60_000, maxPerShard = 1_000_000, cores = MOST } = {}): void {
    turns = [];
    woken = [];
    shards = Array.from({ length: least }, (_, slot) => new FakeShard(slot, turns));
    shards[0].connections = 10;
    const supervisor = {
      live: (slot: number) => (shards[slot]?.live ? (shards[slot] as unknown as EngineProcess) : null),
      wake: (slot: number) => void (woken.includes(slot) || woken.push(slot)),
      processes: () => shards.filter(Boolean) as unknown as EngineProcess[],
      connections: () => shards.reduce((sum, { connections }) => sum + connections, 0),
    };
    const timing = { checkInterval: 5, calmTime };
    const log = { info: () => {} };
    scaler = new Scaler({
      least,
      most: MOST,
      cores,
      maxPerShard,
      timing,
      supervisor,
      log,
      onActive: () => {},
    });
    scaler.start();
  }

  function ready(...slots: number[]): void {
    for (const slot of slots) {
      shards[slot] = new FakeShard(slot, turns);
      scaler.onConnection();
    }
  }

  afterEach(() => scaler.stop());

  function report(busy: number, { period = 0, duration = 2000, mesh = 0 } = {}): void {
    scaler.onBusy(0, { busy, mesh, period, duration });
  }

  /** Reports a load, starts the shards that it wakes, and reports the load again. */
  function growFor(busy: number): void {
    report(busy);
    ready(...woken);
    report(busy);
  }

  it('starts one shard when one is half busy, and uses it only if the load outlasts its start', () => {
    begin(1);
    report(0.55);
    ready(1);
    report(0.55, { period: 100 });
    assert.deepEqual([woken, scaler.active], [[1], 1]);
    report(0.55);
    assert.equal(scaler.active, 2);
  });

  for (const [connections, rounds] of [
    [10, 2],
    [1000, 1],
  ])
    it(`rebalances ${connections} connections ${rounds} times, for those that were still in their handshake`, async () => {
      begin(1);
      shards[0].connections = connections;
      mock.timers.enable({ apis: ['setTimeout'] });
      try {
        growFor(0.55);
        while (!turns.includes('1 ends')) await new Promise(setImmediate);
        await new Promise(setImmediate);
        mock.timers.tick(2000);
        await new Promise(setImmediate);
        assert.equal(shards[0].terms.length, rounds);
      } finally {
        mock.timers.reset();
      }
    });

  it('keeps a spare shard from 16 connections on, and gives it agents only for a lasting load', () => {
    begin(1);
    shards[0].connections = 15;
    scaler.onConnection();
    assert.deepEqual(woken, []);
    shards[0].connections++;
    scaler.onConnection();
    ready(1);
    report(0.6, { duration: 1400 });
    assert.deepEqual([woken, scaler.active], [[1], 1]);
    report(1, { duration: 500 });
    ready(...woken);
    report(1, { duration: 500 });
    assert.equal(scaler.active, 1);
    report(1, { duration: 600 });
    assert.equal(scaler.active, MOST);
  });

  it('keeps the ordered shards active without a load, until the order ends', async () => {
    begin(1, { calmTime: 5, cores: 1 });
    scaler.keepAtLeast(3);
    ready(...woken);
    assert.equal(scaler.active, 3);
    scaler.keepAtLeast(2);
    await until('fewer shards', () => scaler.active < 3);
    assert.equal(scaler.active, 2);
    scaler.keepAtLeast(0);
    await until('one shard', () => scaler.active === 1);
  });

  it('keeps no spare shard beyond the cores', () => {
    begin(2, { cores: 2 });
    shards[0].connections = 100;
    scaler.onConnection();
    assert.deepEqual(woken, []);
  });

  it('starts all shards at once when one is saturated, and moves agents once', async () => {
    begin(1);
    growFor(0.95);
    assert.deepEqual(woken, [1, 2, 3, 4, 5, 6, 7]);
    await until('the turn of each shard', () => turns.length === 2 * MOST);
    assert.deepEqual(turns.slice(0, 3), [`0 begins for ${MOST}`, '0 ends', `1 begins for ${MOST}`]);
  });

  it('starts no shard beyond the cores, even for a saturated one', () => {
    begin(2, { cores: 2 });
    for (const busy of [0.8, 1]) report(busy);
    assert.deepEqual(woken, []);
  });

  it('returns agents to a restarted shard once another one is busy', async () => {
    begin(2, { cores: 2 });
    ready(1);
    assert.deepEqual(turns, []);
    report(0.6);
    await until('the turns of both shards', () => turns.length === 4);
    report(0.6);
    assert.deepEqual([turns.length, scaler.active], [4, 2]);
  });

  describe('while shard 0 leaves its core to the mesh engine', () => {
    beforeEach(async () => {
      begin(2);
      Object.assign(shards[0], { busy: 0.8, meshBusy: 0.4 });
      report(0.8, { mesh: 0.4 });
      await until('the turns of both shards', () => turns.length === 4);
      assert.equal(scaler.sparesFirst, true);
      [turns.length, woken.length] = [0, 0];
    });

    it('starts no shard for the load of shard 0', () => {
      report(1, { mesh: 0.9 });
      assert.deepEqual(woken, []);
    });

    it('returns the agents that shard 0 has taken from a restarted shard', async () => {
      ready(1);
      report(1, { mesh: 0.4 });
      await new Promise(setImmediate);
      assert.equal(turns[0], '0 begins for 2');
    });

    it('starts further shards for the agents of a shard that stays down', () => {
      shards[1].live = false;
      report(1, { mesh: 0.4 });
      assert.notDeepEqual(woken, []);
    });
  });

  it('starts no more shards than the busy one has connections', () => {
    begin(1);
    shards[0].connections = 1;
    report(1);
    assert.deepEqual(woken, []);
    shards[0].connections = 3;
    report(1);
    assert.deepEqual(woken, [1, 2]);
  });

  it('ignores a load that was measured before the last agents moved', async () => {
    begin(1);
    growFor(0.6);
    report(0.6);
    await until('the turns of both shards', () => turns.length === 4);
    report(0.6, { period: 60_000 });
    assert.deepEqual(woken, [1]);
    await until('a later load to count', () => {
      report(0.6);
      return woken.length === 2;
    });
  });

  it('does not wait for a shard that never gets ready', async () => {
    begin(1);
    report(1);
    ready(1, 2, 4);
    await until('the shards before it', () => {
      report(1);
      return scaler.active === 3;
    });
  });

  it('lets one shard hand over at a time, and tries again for agents that could not move', async () => {
    begin(2);
    shards[0].left = [5];
    growFor(0.6);
    await until('four turns', () => turns.length === 8);
    const turnOf = (slot: number): string[] => [`${slot} begins for 3`, `${slot} ends`];
    assert.deepEqual(turns, [0, 1, 2, 0].flatMap(turnOf));
  });

  it('gives shards the turns that they ask for one at a time, also if their number is fixed', async () => {
    begin(MOST, { maxPerShard: 100 });
    await Promise.all([3, 1, 3].map((slot) => scaler.onUnsettled(slot)));
    assert.deepEqual(turns, [`3 begins for ${MOST}`, '3 ends', `1 begins for ${MOST}`, '1 ends']);
    const [{ onlyUnsettled, spare }] = shards[3].terms;
    assert.deepEqual([onlyUnsettled, spare[0], spare[1]], [true, 65, 75]);
  });

  it('lets no turn that a shard has asked for overlap a rebalancing', async () => {
    begin(2);
    void scaler.onUnsettled(1);
    growFor(0.6);
    await until('four turns', () => turns.length === 8);
    assert.deepEqual(
      turns,
      [1, 0, 1, 2].flatMap((slot) => [`${slot} begins for 3`, `${slot} ends`]),
    );
    assert.deepEqual(
      shards[1].terms.map(({ onlyUnsettled }) => onlyUnsettled),
      [true, false],
    );
  });

  it('adds a shard before the active ones run out of file descriptors', () => {
    begin(1, { maxPerShard: 20 });
    scaler.onConnection();
    assert.deepEqual(woken, []);
    shards[0].connections++;
    scaler.onConnection();
    assert.deepEqual(woken, [1]);
  });

  it('adds a shard when the only active one stays down', async () => {
    begin(1);
    shards[0].live = false;
    await until('the next shard', () => woken.length === 1);
  });

  it('returns to the shards that a calm load needs, but not below the least', async () => {
    begin(2, { calmTime: 50 });
    growFor(1);
    for (const shard of shards) shard.busy = 0.12;
    await until('four shards', () => scaler.active === 4);
    for (const shard of shards) shard.busy = 0;
    await until('two shards', () => scaler.active === 2);
  });
});
