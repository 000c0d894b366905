/** Watches numbered messages, and checks that they keep to a rate. */
import assert from 'node:assert/strict';
import type { Agent } from '../../../lib/client/index.js';
import { until } from '../../support/until.js';
import { ADMIN, type Bus, call, tokenFor } from './secured.js';

/** A full bucket has the messages of a second, and each of four shards may hold those of 20 ms more. */
const BURST = 1.08;

export function range(count: number): number[] {
  return Array.from({ length: count }, (_, n) => n);
}

/** The sum over all workers of the samples that begin with `flowbus_` and `start`, and have `label`. */
export async function counted(bus: Bus, start: string, label = ''): Promise<number> {
  const { body } = await call(bus, await tokenFor('monitor', ADMIN), 'GET /metrics');
  const lines = String(body.text).split('\n');
  const samples = lines.filter((line) => line.startsWith(`flowbus_${start}`) && line.includes(label));
  return samples.reduce((sum, line) => sum + Number(line.slice(line.lastIndexOf(' ') + 1)), 0);
}

export class Arrivals {
  /** The field `n` of each message. */
  readonly numbers: number[] = [];
  readonly senders = new Set<string>();
  readonly #began = performance.now();

  static async of(agent: Agent, pattern: string): Promise<Arrivals> {
    const arrivals = new Arrivals();
    await agent.subscribe(pattern, (message) => {
      arrivals.numbers.push(message.json<{ n: number }>().n);
      arrivals.senders.add(message.from);
    });
    return arrivals;
  }

  reach(count: number): Promise<void> {
    return until(
      () => `${count} messages, not ${this.numbers.length}`,
      () => this.numbers.length >= count,
    );
  }

  /** Waits for `count` messages, and fails if they came faster than the rate allows. */
  async keepRate(count: number, perSecond: number): Promise<void> {
    await this.reach(count);
    this.assertTook(count, perSecond);
  }

  /** Fails unless enough time has passed for `count` messages. A slow machine cannot fail this. */
  assertTook(count: number, perSecond: number): void {
    const seconds = (performance.now() - this.#began) / 1000;
    assert.ok(count <= perSecond * (seconds + BURST), `${count} messages passed in ${seconds} s`);
  }
}
