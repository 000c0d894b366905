/**
 * Finds the engine that serves a session of this node. A session keeps its sender number for life, and the
 * number names the shard on which it began. This table lists the sessions that were handed over since.
 */
import type { AgentRecord } from '../directory.js';
import { firstEngineOf } from './sender-ids.js';

export class Whereabouts {
  /** Slots by sender number. An entry ends with its session. */
  readonly #moved = new Map<number, number>();
  readonly #onEnded: (number: number) => void;

  /** `onEnded` is called when a session that was handed over has ended. */
  constructor(onEnded: (number: number) => void) {
    this.#onEnded = onEnded;
  }

  engineOf(number: number): number {
    return this.#moved.get(number) ?? firstEngineOf(number);
  }

  hasMoved(number: number): boolean {
    return this.#moved.has(number);
  }

  move(number: number, slot: number): void {
    this.#moved.set(number, slot);
  }

  /** Follows the record of an agent of this node. A new engine learns of earlier moves this way. */
  note({ sender, shard, state }: AgentRecord): void {
    if (state === 'offline') this.#end(sender);
    else if (shard !== firstEngineOf(sender)) this.move(sender, shard);
  }

  /**
   * Returns a test for the sessions that `slot` serves now. It is a snapshot, because a chore may still use
   * it after `lost`.
   */
  servedBy(slot: number): (number: number) => boolean {
    // The sessions that have come to the slot, or have left it.
    const exceptions = new Set<number>();
    for (const [number, engine] of this.#moved)
      if ((engine === slot) !== (firstEngineOf(number) === slot)) exceptions.add(number);
    return (number) => (firstEngineOf(number) === slot) !== exceptions.has(number);
  }

  /** An engine has ended, and its sessions with it. */
  lost(slot: number): void {
    for (const [number, engine] of this.#moved) if (engine === slot) this.#end(number);
  }

  #end(number: number): void {
    if (this.#moved.delete(number)) this.#onEnded(number);
  }
}
