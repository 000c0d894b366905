/** The real `Voters` of several nodes, under random joins, farewells and partitions that each node notices late. */
import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { SETTLING, Voters } from '../../../../../shards/serving/cluster/voting/voters.js';

const HOUR = 3_600_000;

class Network {
  readonly nodes = new Map<string, Voters>();
  readonly sides = new Map<string, boolean>();
  clock = 0;
  #serial = 0;

  /** The seed decides whether the name sorts before the others, which makes the node their leader. */
  start(side: boolean, seed = 0): void {
    const name = `${seed % 7}-${++this.#serial}`;
    this.nodes.set(name, new Voters(name, undefined, this.clock));
    this.sides.set(name, side);
    const others = this.on(side).filter((other) => other !== name);
    for (const other of others) this.#meet(name, other);
    this.#gossip();
  }

  leave(name: string): void {
    for (const other of this.on(this.sides.get(name)!))
      if (other !== name) this.nodes.get(other)!.onNode(name, 'left', this.clock);
    this.nodes.delete(name);
    this.sides.delete(name);
    this.#gossip();
  }

  on(side: boolean): string[] {
    return [...this.sides.keys()].filter((name) => this.sides.get(name) === side);
  }

  notice(name: string, absent: string): void {
    this.nodes.get(name)?.onNode(absent, 'dead', this.clock);
    this.#gossip();
  }

  heal(): void {
    const [some, others] = [this.on(true), this.on(false)];
    for (const name of some) this.sides.set(name, false);
    for (const name of some) for (const other of others) this.#meet(name, other);
    this.pass(SETTLING);
  }

  pass(ms: number): void {
    this.clock += ms;
    this.#gossip();
  }

  hasMajority(side: boolean): boolean {
    return this.on(side).some((name) => this.nodes.get(name)!.hearsMajority);
  }

  #meet(one: string, other: string): void {
    this.nodes.get(one)!.onNode(other, 'alive', this.clock);
    this.nodes.get(other)!.onNode(one, 'alive', this.clock);
  }

  #gossip(): void {
    const rolls = () => JSON.stringify([...this.nodes.values()].map(({ roll }) => roll));
    for (let before = ''; before !== rolls();) {
      before = rolls();
      for (const [name, voters] of this.nodes) {
        for (const other of this.on(this.sides.get(name)!))
          if (other !== name) voters.onVoter(other, this.nodes.get(other)!.roll);
        voters.update(this.clock);
      }
    }
  }
}

const change = fc.record({
  kind: fc.constantFrom('start', 'start', 'leave', 'notice', 'notice', 'wait'),
  side: fc.boolean(),
  seed: fc.nat(100),
});

describe('the roll of voters', () => {
  it('never gives both sides of a partition a majority, and admits all nodes when they meet again', () => {
    const sides = fc.array(fc.boolean(), { minLength: 2, maxLength: 6 });
    const property = fc.property(sides, fc.array(change, { maxLength: 14 }), (first, changes) => {
      const network = new Network();
      for (const seed of first.keys()) network.start(false, seed + 2);
      const names = network.on(false);
      for (const [at, name] of names.entries()) network.sides.set(name, first[at]);
      const unnoticed = network
        .on(true)
        .flatMap((one) =>
          network.on(false).flatMap((other) => [[one, other] as const, [other, one] as const]),
        );
      let hasLeft = false;
      const noticeAll = () => {
        for (const pair of unnoticed.splice(0)) network.notice(...pair);
      };
      for (const { kind, side, seed } of changes) {
        const here = network.on(side);
        // New nodes that reach no old one are a cluster of their own.
        if (kind === 'start' && here.length > 0) network.start(side, seed);
        if (kind === 'leave' && here.length > 1) network.leave(here[seed % here.length]);
        hasLeft ||= kind === 'leave';
        if (kind === 'notice' && unnoticed.length > 0)
          network.notice(...unnoticed.splice(seed % unnoticed.length, 1)[0]);
        if (kind !== 'wait') continue;
        noticeAll();
        network.pass(side ? SETTLING : HOUR);
        assert.ok(!network.hasMajority(true) || !network.hasMajority(false));
      }
      noticeAll();
      assert.ok(!network.hasMajority(true) || !network.hasMajority(false));
      network.heal();
      if (hasLeft) return;
      for (const { roll } of network.nodes.values()) assert.deepEqual(roll!.names, network.on(false).sort());
    });
    fc.assert(property, { numRuns: 2000, seed: 121 });
  });
});
