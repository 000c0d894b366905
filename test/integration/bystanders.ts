/**
 * Well-behaved agents that must not notice other clients' bad input. There is one on each shard, and each
 * reads the numbered messages of all, including its own. This keeps every path within and between shards in
 * use.
 */
import assert from 'node:assert/strict';
import { type Agent, connect, type Message } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { until } from '../support/until.js';
import { nameOn } from './broker/node.js';

const TOPIC = 'bystander';
/** Their agentIds begin with it. */
const NAME = 'bystander';

interface Bystander {
  agent: Agent;
  sent: number;
  /** The last number that came, by publisher. */
  readonly last: number[];
}

/** The text of the message with this number. Any changed byte would show. */
function textOf(number: number): string {
  return `${number} ${'.'.repeat(number % 100)} ${number * 7}`;
}

export class Bystanders {
  /** Events that no bystander should have seen. */
  readonly complaints: string[] = [];
  readonly #node: RunningNode;
  readonly #all: Bystander[] = [];
  readonly #processes: string;
  #timer: NodeJS.Timeout | undefined;

  private constructor(node: RunningNode) {
    this.#node = node;
    this.#processes = this.#story();
  }

  /** `interval` is the milliseconds between two messages of each bystander. */
  static async start(node: RunningNode, interval = 2): Promise<Bystanders> {
    const bystanders = new Bystanders(node);
    for (let slot = 0; slot < node.shards; slot++) await bystanders.#add(slot);
    bystanders.#timer = setInterval(() => bystanders.#publish(), interval);
    return bystanders;
  }

  /** The agent on shard `slot`, for tests that need a witness there. */
  on(slot: number): Agent {
    return this.#all[slot].agent;
  }

  get sent(): number {
    return this.#all.reduce((sum, { sent }) => sum + sent, 0);
  }

  /**
   * Asserts that new messages reach every bystander, and that none was lost, changed or seconds late. Also
   * asserts that no shard has restarted.
   */
  async unharmed(): Promise<void> {
    const goals = this.#all.map(({ sent }) => sent + 1);
    await until('the bystanders go on', () =>
      this.#all.every(({ last }) => goals.every((goal, slot) => last[slot] >= goal)),
    );
    assert.deepEqual(this.complaints, []);
    assert.equal(this.#story(), this.#processes);
  }

  /** Ends the bystanders, and asserts that all messages have arrived. */
  async stop(): Promise<void> {
    clearInterval(this.#timer);
    const all = this.#all;
    try {
      await until('the last messages', () =>
        all.every(({ last }) => all.every(({ sent }, slot) => last[slot] === sent)),
      );
      assert.deepEqual(this.complaints, []);
    } finally {
      await Promise.all(all.map(({ agent }) => agent.close()));
    }
  }

  async #add(slot: number): Promise<void> {
    const agentId = nameOn(slot, NAME, this.#node.shards);
    const agent = await connect(this.#node.url, { agentId });
    const bystander: Bystander = { agent, sent: 0, last: new Array<number>(this.#node.shards).fill(0) };
    agent.on('error', ({ code, message }) => {
      // Any client may publish on these topics. Finding damage in its messages is correct.
      if (code === 'CHECKSUM_MISMATCH' && !message.includes(` from ${NAME}`)) return;
      this.#complain(`${agentId}: ${code} ${message}`);
    });
    agent.on('gap', ({ missed, reason }) => this.#complain(`${agentId}: missed ${missed}, ${reason}`));
    agent.on('disconnect', ({ code }) => this.#complain(`${agentId}: disconnected, ${code}`));
    await agent.subscribe(`${TOPIC}.*`, (message) => this.#check(bystander, message));
    this.#all.push(bystander);
  }

  #publish(): void {
    for (const [slot, bystander] of this.#all.entries()) {
      bystander.agent.publish(`${TOPIC}.${slot}`, textOf(++bystander.sent));
    }
  }

  #check({ agent, last }: Bystander, message: Message): void {
    const slot = Number(message.topic.slice(TOPIC.length + 1));
    const text = message.text();
    const expected = textOf(last[slot] + 1);
    last[slot]++;
    if (text !== expected) this.#complain(`${agent.agentId}: "${text}" instead of "${expected}"`);
  }

  #complain(what: string): void {
    // The first complaints say enough.
    if (this.complaints.length < 20) this.complaints.push(what);
  }

  #story(): string {
    return this.#node
      .processes()
      .map(({ slot, incarnation, pid }) => `shard ${slot}: incarnation ${incarnation}, process ${pid}`)
      .join('; ');
  }
}
