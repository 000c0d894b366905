/** An operator who retires nodes over HTTP, as `flowbus cluster retire` does. */
import type { Retirement } from '../../lib/mesh.js';
import { ClientError } from './clients.js';
import { call } from './http.js';
import type { World } from './world.js';

const RETIRE = '/v1/cluster/retire';
/** The time between two requests to a node (ms). */
const POLL = 500;

export class Operator {
  readonly #world: World;
  #isBusy = false;

  constructor(world: World) {
    this.#world = world;
  }

  /**
   * Retires a node until it has no mailboxes left, or for `patience` ms. Then cancels the retirement, so that
   * the node can take the mailboxes of the next one. Does nothing while another node retires.
   */
  async retire(port: number, patience = Number.POSITIVE_INFINITY): Promise<void> {
    if (this.#isBusy) return;
    this.#isBusy = true;
    const world = this.#world;
    const end = world.now + patience;
    let state = await this.#ask(port, 'POST');
    while (state?.retiring && state.left > 0 && world.now < end) {
      await world.sleep(Math.min(POLL, end - world.now));
      state = await this.#ask(port, 'GET');
    }
    await this.#ask(port, 'DELETE');
    this.#isBusy = false;
  }

  /** Asks until the node answers. Resolves with null if no other node can take its mailboxes. */
  async #ask(port: number, method: string): Promise<Retirement | null> {
    for (; ; await this.#world.sleep(POLL)) {
      // The request fails if the node is down, or its shard is killed.
      const answer = await call(this.#world, port, method, RETIRE).catch(() => null);
      if (answer === null || answer.status === 503) continue;
      if (answer.status === 200) return JSON.parse(answer.text);
      if (answer.text.includes('CANNOT_RETIRE')) return null;
      throw new ClientError(String(answer.status), answer.text);
    }
  }
}
