/** An A2A agent of version 1.0 or 0.3 behind `attach`. */
import type { RunningTask } from '../../../lib/client/index.js';
import { backoff } from '../../../lib/repeating.js';
import { isAway, type Remote, reach, reasonOf } from './a2a-client.js';
import { RemoteTask } from './a2a-task.js';
import { SessionIds } from './session-ids.js';
import type { Attached, AttachOptions, Worker } from './worker.js';

/** While the agent is away, the time for which tasks are put off doubles from the first value to the second (ms). */
const FIRST_DELAY = 500;
const LAST_DELAY = 30_000;
/** The most characters of the card's description. An agent's offers have a limit. */
const MAX_DESCRIPTION = 4000;

export class RemoteAgent implements Attached {
  readonly #url: URL;
  readonly #options: AttachOptions;
  readonly #worker: Worker;
  readonly #contexts: SessionIds;
  #remote!: Remote;
  #delay = FIRST_DELAY;

  constructor(url: URL, options: AttachOptions, worker: Worker) {
    this.#url = url;
    this.#options = options;
    this.#worker = worker;
    this.#contexts = new SessionIds(worker.agent.agentId, url.href);
  }

  async start(): Promise<{ description: string | undefined }> {
    this.#remote = await reach(this.#url, this.#options);
    return { description: this.#remote.card.description?.slice(0, MAX_DESCRIPTION) || undefined };
  }

  async take(task: RunningTask): Promise<unknown> {
    try {
      const result = await new RemoteTask(this.#remote, task, this.#worker, this.#contexts).run();
      this.#delay = FIRST_DELAY;
      return result;
    } catch (error) {
      if (task.signal.aborted || !isAway(error)) throw error;
      const reason = reasonOf(error);
      const delay = this.#delay;
      this.#delay = backoff(1, delay, LAST_DELAY);
      this.#worker.note(
        'away',
        { id: task.id, reason },
        `the A2A agent cannot take task ${task.id}: ${reason}`,
      );
      return task.later(delay);
    }
  }

  /** Each task ends its own calls. */
  close(): void {}
}
