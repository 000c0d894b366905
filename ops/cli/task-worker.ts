/** Serves the tasks of `work` and `attach` until something breaks, and lets running ones finish. */
import { endsWithin } from '../../lib/client/clock.js';
import type { Agent, TaskHandler, WorkOptions } from '../../lib/client/index.js';
import { counted } from '../../lib/telemetry/format.js';
import { note, noteDirect, noteError, refuse } from './client.js';
import type { Output } from './output.js';
import { wasServiceStop } from './service-stop.js';

export interface Service extends WorkOptions {
  readonly capability: string;
  /** Also serves the tasks that are addressed to the agentId. They have slots of their own. */
  readonly direct?: boolean | undefined;
}

/** After the last handler, a worker that ends waits at least this long for a broker (ms). */
const LAST_RESULTS = 5000;

/** Fails a task that another program has worked on. The stack of this process would say nothing about it. */
export function withoutStack(reason: string): Error {
  return Object.assign(new Error(reason), { stack: '' });
}

export class TaskWorker {
  readonly #output: Output;
  readonly #json: boolean;
  readonly #noun: string;
  #running = 0;
  #isDraining = false;
  /** Takes no more tasks. When the running ones have ended, `serve` rejects with `error`. */
  giveUp: (error: unknown) => void = () => {};

  /** `noun` is what the notices call a running handler. */
  constructor(output: Output, json: boolean, noun: 'command' | 'task') {
    this.#output = output;
    this.#json = json;
    this.#noun = noun;
  }

  async serve(
    agent: Agent,
    { capability, direct, ...options }: Service,
    handler: TaskHandler,
  ): Promise<never> {
    const broken = new Promise<unknown>((resolve) => {
      this.giveUp = (error) => resolve(this.drain(agent).then(() => error));
    });
    agent.on('error', (error) => {
      if (error.code !== 'HANDLER_FAILED') noteError(this.#output, this.#json, error);
    });
    const unasked = noteDirect(this.#output, this.#json, agent, 'this command serves only tasks');
    agent.on('message', (message) => {
      if (message.replyTo === null) unasked(message);
      else refuse(message, `${agent.agentId} serves only tasks: use "flowbus task run"`);
    });
    const counting: TaskHandler = async (task) => {
      this.#running++;
      try {
        return await handler(task);
      } finally {
        this.#running--;
      }
    };
    // The agentId comes first, because the first result may already send an asker there.
    const { description, input, sticky, hostWait, ...ownOptions } = options;
    if (direct) await agent.work(counting, ownOptions);
    await agent.work(capability, counting, options);
    const { agentId } = agent;
    this.note('working', { capability, agentId }, `working on ${capability} as ${agentId}`);
    throw await broken;
  }

  /** Takes no more tasks, and resolves when the running ones have ended. */
  async drain(agent: Agent): Promise<void> {
    this.#isDraining = true;
    const count = this.#running;
    if (count > 0)
      this.note(
        'ending',
        { [`${this.#noun}s`]: count },
        `waiting for ${counted(count, this.#noun)}; a second signal ends them immediately`,
      );
    const drained = agent.drain().catch(() => {});
    // Without a broker, drain() would wait forever.
    for (let mayWait = true; mayWait;) {
      mayWait = this.#running > 0 || agent.connected;
      if (await endsWithin(drained, LAST_RESULTS)) return;
    }
  }

  /**
   * Whether a program has failed because a service manager stops this worker. Its task must then come again.
   * Without an exit code, the failure counts as an ordinary one.
   */
  wasServiceStop(code: number | null = 1): Promise<boolean> {
    return wasServiceStop(() => this.#isDraining, code);
  }

  note(event: string, fields: object, text: string): void {
    note(this.#output, this.#json, event, fields, text);
  }
}
