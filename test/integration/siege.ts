/** A node that receives bad input, with bystanders on each shard. Also defines the shared test cases. */
import assert from 'node:assert/strict';
import type { BrokerConfig } from '../../lib/config/index.js';
import { ERRORS, type ErrorCode } from '../../lib/errors.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { until } from '../support/until.js';
import { Attacker, endAttackers } from './attacker.js';
import { nameOn, startBroker } from './broker/node.js';
import { Bystanders } from './bystanders.js';

/** The error codes that some test provokes. Each test adds its code when it is defined. */
export const provoked = new Set<ErrorCode>();

type Frames = Uint8Array[] | Promise<Uint8Array[]>;

export class Siege {
  readonly #config: Partial<BrokerConfig>;
  /** The texts that the bystander on shard 0 received on `proof.*`. */
  readonly #proofs = new Set<string>();
  #node: RunningNode | null = null;
  #bystanders: Bystanders | null = null;
  #serial = 0;

  /** Call this inside a `describe`. The node lives as long as its tests run. */
  constructor(config: Partial<BrokerConfig> = {}) {
    this.#config = config;
    before(() => this.#begin());
    afterEach(endAttackers);
    after(() => this.#end());
  }

  get node(): RunningNode {
    return this.#node!;
  }

  get url(): string {
    return this.node.url;
  }

  get bystanders(): Bystanders {
    return this.#bystanders!;
  }

  /** Attackers alternate between the shards. They share two names, so they replace each other. */
  join(encoding: 'avro' | 'json' = 'avro'): Promise<Attacker> {
    return Attacker.join(this.url, { agentId: nameOn(this.#serial++ % 2, 'attacker') }, encoding);
  }

  /** A text that nobody has used, for `proven`. */
  proof(): string {
    return `proof ${this.#serial++}`;
  }

  /** Waits until a bystander has received this text on `proof.*`. */
  async proven(text: string): Promise<void> {
    await until(`the message "${text}"`, () => this.#proofs.has(text));
  }

  came(text: string): boolean {
    return this.#proofs.has(text);
  }

  /** Asserts that the connection still delivers a message, and that the bystanders noticed nothing. */
  async usable(attacker: Attacker): Promise<void> {
    const text = this.proof();
    attacker.send(attacker.message('proof.x', text));
    await this.proven(text);
    await this.unharmed();
  }

  unharmed(): Promise<void> {
    return this.bystanders.unharmed();
  }

  /** Tests that this batch of frames gets exactly this error, and that the connection stays usable. */
  refuses(code: ErrorCode, title: string, frames: (attacker: Attacker) => Frames): void {
    provoked.add(code);
    it(`${code}: ${title}`, async () => {
      const attacker = await this.join();
      attacker.send(...(await frames(attacker)));
      await attacker.refused(code);
      await this.usable(attacker);
    });
  }

  /** Tests that this batch of frames ends a connection after its welcome. */
  ends(code: ErrorCode, title: string, frames: (attacker: Attacker) => Frames, closeCode = 1008): void {
    provoked.add(code);
    it(`${code}: ${title}`, async () => {
      assert.ok(ERRORS[code].fatal);
      const attacker = await this.join();
      attacker.send(...(await frames(attacker)));
      await attacker.cutOff(code, closeCode);
      await this.unharmed();
    });
  }

  /** Tests that this batch of frames ends a connection when it is sent first. */
  unwelcome(code: ErrorCode, title: string, frames: () => Frames): void {
    provoked.add(code);
    it(`${code}: ${title}`, async () => {
      const attacker = await Attacker.reach(this.url);
      attacker.send(...(await frames()));
      await attacker.cutOff(code);
      assert.equal(attacker.welcome, null);
      await this.unharmed();
    });
  }

  async #begin(): Promise<void> {
    this.#node = await startBroker(this.#config);
    this.#bystanders = await Bystanders.start(this.#node);
    await this.#bystanders.on(0).subscribe('proof.*', (message) => this.#proofs.add(message.text()));
  }

  async #end(): Promise<void> {
    try {
      await this.#bystanders?.stop();
    } finally {
      await this.#node?.stop();
    }
  }
}
