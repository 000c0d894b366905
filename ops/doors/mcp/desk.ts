/** The tasks that wait for a window's model, and those that it has taken. A task begins only when it is taken. */
import { createHash } from 'node:crypto';
import type { Agent, RunningTask, WorkOptions } from '../../../lib/client/index.js';
import type { AssuredMessage } from '../../../lib/client/mailboxes/assured-message.js';
import { EncodedPayload } from '../../../lib/client/payload.js';
import { MAX_TIMER, type OfferedTask } from '../../../lib/client/tasks/attempt.js';
import type { FlowbusError } from '../../../lib/errors.js';
import type { Bell } from './bell.js';

/** A window sees this many tasks of its own mailbox, and this many of each capability. */
const OWN_CONCURRENCY = 64;
const SHARED_CONCURRENCY = 2;
/**
 * A task of a capability goes back at once, so that an idle worker gets it. But a window returns tasks only this often
 * (ms). Each rests for a second if all workers are busy, so a quicker window would put a whole backlog to rest.
 */
const LINGER = 300;
/** The broker offers a returned task again within this time (ms), unless another worker has taken it. */
export const COMES_AGAIN = 1500;
const MAX_REMEMBERED = 1000;

interface Offer {
  /** Null while the task is back in its mailbox. */
  decide: ((isTaken: boolean) => void) | null;
  returnedAt: number;
  isAnnounced: boolean;
}

export interface Held {
  readonly id: string;
  readonly task: RunningTask;
  /** The latest question, and its answer once that has come. */
  question?: { readonly text: string; answer?: Uint8Array; failure?: unknown; isShown?: boolean };
  /** Resolves with true when the broker has stored the outcome, and with false if it never will. */
  end(outcome: EncodedPayload | Error): Promise<boolean>;
}

/**
 * The asker chooses a task's id, so that could hold instructions. This name is safe, and outlasts a restart.
 * The whole address counts, because tasks with one id for two targets differ only at its end.
 */
function idOf(address: string | null, capability: string | undefined, offset: number): string {
  if (address === null) return `${capability}-${offset}`;
  return createHash('sha256').update(address).digest('hex').slice(0, 10);
}

/** Tells the model why a task is no longer its own. */
export function whyStopped({ id, task }: Held): string {
  const { code } = task.signal.reason as FlowbusError;
  if (code === 'TASK_CANCELLED') return `Task ${id} was cancelled. Stop working on it.`;
  if (code === 'TASK_FAILED') return `Task ${id} has passed its deadline. Stop working on it.`;
  return `Task ${id} is no longer yours. If it is still open, take_task can give it to you again.`;
}

export class Desk {
  readonly #offers = new Map<string, Offer>();
  /** A task that was stopped stays here until the model has been told. */
  readonly held = new Map<string, Held>();
  /** The tasks between `take` and their handler. */
  readonly #beginning = new Set<string>();
  readonly #bell: Bell;
  #returnedAt = 0;

  constructor(bell: Bell) {
    this.#bell = bell;
  }

  /** Serves a capability, or else the agent's own mailbox. */
  async serve(
    agent: Agent,
    capability: string | undefined,
    given: Pick<WorkOptions, 'description' | 'allowPlain'>,
  ): Promise<void> {
    const handler = (task: RunningTask): Promise<unknown> =>
      this.#hold(idOf(task.address, capability, (task.job as AssuredMessage).offset), task);
    const accept = (offered: OfferedTask): Promise<boolean> =>
      this.#offer(
        idOf(offered.address, capability, offered.offset),
        offered.signal,
        capability !== undefined,
      );
    // A person may stand behind the model, so only the asker's deadline limits a task.
    const options = { ...given, accept, timeout: MAX_TIMER };
    if (capability === undefined)
      await agent.work(handler, { ...options, concurrency: OWN_CONCURRENCY, breaker: false });
    else await agent.work(capability, handler, { ...options, concurrency: SHARED_CONCURRENCY });
  }

  /** A capability may have more tasks than the window has seen. */
  get waiting(): number {
    const since = performance.now() - COMES_AGAIN;
    return [...this.#offers.values()].filter(
      ({ decide, returnedAt }) => decide !== null || returnedAt > since,
    ).length;
  }

  get open(): Held[] {
    return [...this.held.values()].filter(({ task }) => !task.signal.aborted);
  }

  /** Begins the task with this id, or else the oldest one, unless one is beginning. It arrives in `held`. */
  take(wanted?: string): boolean {
    if (wanted === undefined ? this.#beginning.size > 0 : this.#beginning.has(wanted)) return true;
    for (const [id, { decide }] of this.#offers) {
      if (decide === null || (wanted ?? id) !== id) continue;
      this.#offers.delete(id);
      this.#beginning.add(id);
      decide(true);
      return true;
    }
    return false;
  }

  /** Returns all tasks to their mailboxes, without using an attempt. */
  leave(): void {
    for (const { decide } of this.#offers.values()) decide?.(false);
    for (const { task } of this.open) void task.later(0);
  }

  #offer(id: string, signal: AbortSignal, isShared: boolean): Promise<boolean> {
    const known = this.#offers.get(id);
    const offer = known ?? { decide: null, returnedAt: 0, isAnnounced: false };
    this.#offers.set(id, offer);
    if (this.#offers.size > MAX_REMEMBERED)
      this.#offers.delete([...this.#offers].find(([, { decide }]) => decide === null)?.[0] ?? id);
    return new Promise((resolve) => {
      const decide = (isTaken: boolean): void => {
        clearTimeout(timer);
        if (offer.decide === decide) Object.assign(offer, { decide: null, returnedAt: performance.now() });
        resolve(isTaken);
      };
      const giveBack = (): void => {
        this.#returnedAt = performance.now();
        decide(false);
      };
      const linger = performance.now() - this.#returnedAt < LINGER || known !== undefined ? LINGER : 0;
      const timer = isShared ? setTimeout(giveBack, linger) : undefined;
      offer.decide = decide;
      signal.addEventListener('abort', () => {
        if (offer.decide === decide) this.#offers.delete(id);
        decide(false);
        if (this.#beginning.delete(id)) this.#bell.changed();
      });
      // A model is woken for a shared task only if no other worker has wanted it.
      const isNews = !offer.isAnnounced && (!isShared || known !== undefined);
      offer.isAnnounced ||= isNews;
      this.#bell.changed(isNews);
    });
  }

  #hold(id: string, task: RunningTask): Promise<unknown> {
    // A task that cannot be decrypted fails here, before the model holds it.
    void task.payload;
    this.#beginning.delete(id);
    for (const old of this.held.values()) if (old.task.signal.aborted) this.held.delete(old.id);
    return new Promise((resolve, reject) => {
      const end = async (outcome: EncodedPayload | Error): Promise<boolean> => {
        const isDone = outcome instanceof EncodedPayload;
        this.held.delete(id);
        if (isDone) resolve(outcome);
        else reject(outcome);
        return (await task.lastStep) === (isDone ? 'done' : 'failed');
      };
      this.held.set(id, { id, task, end });
      task.signal.addEventListener('abort', () => {
        resolve(undefined);
        this.#bell.changed(true);
      });
      this.#bell.changed();
    });
  }
}
