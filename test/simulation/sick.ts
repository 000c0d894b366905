/** Makes nodes sick, and checks that a node which alone has a fault gives up its mailboxes in time. */
import { call } from './http.js';
import type { Stage } from './member.js';
import type { SimulatedNode } from './node.js';
import type { Sickness } from './plan.js';

/** The promise (ms), and how long the answer to the question for the mailboxes may take. */
const GIVES_UP_WITHIN = 15_000;
const ANSWER_TIME = 3000;
/** This long (ms) after a fault, the cluster is whole again. */
const AFTERMATH = 20_000;

export class Sicknesses {
  readonly #stage: Stage;
  #faults = 0;
  #calmFrom = 0;

  constructor(stage: Stage) {
    this.#stage = stage;
  }

  /** Call this for each other action that hits a node for `time` ms. */
  disturb(time: number): void {
    this.#faults++;
    this.#calmFrom = Math.max(this.#calmFrom, this.#stage.world.now + time + AFTERMATH);
  }

  /** A node has one sickness at a time. `slot` picks the shard that does not start. */
  async strike(node: SimulatedNode, kind: Sickness, slot: number, time: number): Promise<void> {
    const { world } = this.#stage;
    if (node.sickness !== null) return;
    const isCalm = world.now >= this.#calmFrom;
    this.disturb(time);
    node.sickness = { kind, until: world.now + time };
    const isStruck = kind !== 'dead-shard' || node.isRunning(slot);
    await Promise.all([
      world.sleep(time),
      kind === 'dead-shard' && node.crash(slot, time),
      isCalm && isStruck && time > GIVES_UP_WITHIN + ANSWER_TIME && this.#expectEmpty(node, kind),
    ]);
    node.sickness = null;
  }

  async #expectEmpty(node: SimulatedNode, kind: Sickness): Promise<void> {
    const { world, model, nodes } = this.#stage;
    const faults = this.#faults;
    await world.sleep(GIVES_UP_WITHIN);
    const { port } = nodes.find((other) => other !== node)!;
    const answer = await call(world, port, 'GET', '/v1/mailboxes').catch(() => null);
    if (faults !== this.#faults) return;
    const { mailboxes } = JSON.parse(answer!.text) as { mailboxes: { name: string; node: string }[] };
    const kept = mailboxes.filter((mailbox) => mailbox.node === node.name).map(({ name }) => name);
    if (kept.length > 0)
      model.found('sick-node-keeps-work', `${node.name} (${kind}) is still the home of ${kept.join(', ')}`);
  }
}
