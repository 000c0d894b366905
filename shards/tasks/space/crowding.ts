/**
 * Counts the begun tasks of all mailboxes of a shard. Each mailbox may be within its own portion while together they
 * outgrow the memory. A task then needs a place among the shard's front-runners too, see front-runners.ts.
 */
import type { Exchange } from '../../live/routing/exchange.js';
import { MemoryLevel } from '../../live/routing/memory-pressure.js';
import { isAsking, isRunning } from '../life/life.js';
import type { Task } from '../life/task.js';
import { FrontRunners } from './front-runners.js';

/** By the node's `MemoryLevel`: the fraction of `taskMessages` that begun tasks keep. */
const FRACTION_BY_LEVEL = [1, 1 / 8, 1 / 64];
/**
 * Until the memory is nearly gone, a shard has the places of this many mailboxes. Fewer tasks cannot keep it busy.
 * More would use up the reserve before the first has ended, because they grow side by side.
 */
const MAILBOXES = 4;

export class Crowding {
  /** The events and the open subtasks of all begun tasks. */
  messages = 0;
  readonly #exchange: Pick<Exchange, 'memory' | 'settings'>;
  /** Null while the node has enough memory. */
  #frontRunners: FrontRunners | null = null;
  #wasCritical = false;

  constructor(exchange: Pick<Exchange, 'memory' | 'settings'>) {
    this.#exchange = exchange;
  }

  /** The most messages of open tasks in one mailbox. */
  get maxMessages(): number {
    return this.#exchange.settings.taskMessages ?? Number.POSITIVE_INFINITY;
  }

  /** The messages that begun tasks may have now. */
  get allowance(): number {
    return FRACTION_BY_LEVEL[this.#exchange.memory.level] * this.maxMessages;
  }

  /** Whether the memory is nearly gone, and begun tasks have a part in that. */
  get isCritical(): boolean {
    return this.#exchange.memory.level === MemoryLevel.holding && this.messages >= this.allowance;
  }

  /** Whether memory is short, and begun tasks take this multiple of their allowance. */
  exceeds(multiple: number): boolean {
    return this.#exchange.memory.isShort && this.messages >= multiple * this.allowance;
  }

  has(task: Task): boolean {
    return this.#frontRunners?.has(task) ?? false;
  }

  hasPlaceFor(task: Task): boolean {
    return this.#frontRunners?.hasPlaceFor(task) ?? true;
  }

  add(task: Task): void {
    if (!this.#exchange.memory.isShort) return;
    this.#frontRunners ??= new FrontRunners(this.maxMessages, this.#wasCritical ? 1 : MAILBOXES);
    this.#frontRunners.add(task);
  }

  delete(task: Task): void {
    this.#frontRunners?.delete(task);
  }

  /**
   * Called periodically. A task that waits, perhaps for weeks, must not hold up other mailboxes. But each task that
   * takes its place grows, so with the last of the memory only a task without any worker gives its place up.
   */
  check(): void {
    const { isCritical } = this;
    if (!this.#exchange.memory.isShort || isCritical !== this.#wasCritical) this.#frontRunners = null;
    this.#wasCritical = isCritical;
    for (const task of this.#frontRunners?.tasks() ?? []) {
      const waits = !isRunning(task.record) || isAsking(task.record);
      if (waits && (!isCritical || task.home.consumers.size === 0)) this.delete(task);
    }
  }
}
