/**
 * A new copy gets the archived tasks of its mailbox in the background, which can take minutes. If it took over meanwhile, it
 * would run their ids again. So it waits for a home that is away, as in the second step of a rolling restart. So does a copy
 * whose archive is being repaired.
 */
import type { HomeRecord } from '../control/consume-spec.js';
import { isAmong, memberOf, nodeOf } from '../control/placement.js';
import type { Copy } from '../mailboxes/copy.js';
import type { ArchiveHooks } from '../mailboxes/task-hooks.js';
import type { Steps } from '../queues/chores.js';
import type { Placements } from './placements.js';

/** A node that is away for longer (ms) is not just restarting, and open work must go on. */
const HOME_WAIT = 300_000;
/**
 * The node of an earlier copy may still have the tasks. New tasks wait this long (ms) after a takeover, in case that node is
 * just starting. From then on only those wait that are on their way, see archive/recall.ts.
 */
const CATCH_UP = 10_000;

export interface PartialCopiesHost {
  readonly archive: ArchiveHooks;
  readonly placements: Placements;
}

export class PartialCopies {
  readonly #host: PartialCopiesHost;
  /** Each with the end of its wait (monotonic ms), or null while its home is there. */
  readonly #waits = new Map<Copy, number | null>();
  /** The mailboxes that a partial copy has just taken over. */
  readonly catchingUp = new Set<string>();

  constructor(host: PartialCopiesHost) {
    this.#host = host;
  }

  get size(): number {
    return this.#waits.size;
  }

  get records(): HomeRecord[] {
    return [...this.#waits.keys()].flatMap((copy) =>
      copy.isEnded || this.#isComplete(copy) ? [] : copy.record,
    );
  }

  /** Call this for each new or restored copy, and when its home is heard. */
  watch(copy: Copy): void {
    if (copy.record.archived !== undefined || this.#waits.has(copy)) this.#waits.set(copy, null);
  }

  /** For a copy whose home is lost. One that was declared lost, or has a new disk, brings nothing back. */
  mustWait(copy: Copy, now: number): boolean {
    const { archive, placements } = this.#host;
    const { name, copyOf, disk } = copy.record;
    const { present, lost, sick } = placements.reach;
    if (
      this.#isComplete(copy) ||
      isAmong(memberOf(copyOf!, disk!), lost) ||
      present.some((member) => nodeOf(member) === copyOf && !sick.includes(member))
    )
      return false;
    const until = this.#waits.get(copy) ?? now + HOME_WAIT;
    this.#waits.set(copy, until);
    const message = `a copy lacks finished tasks of node ${copyOf}, so it waits up to ${HOME_WAIT / 1000} s before it takes over: start that node, or declare it lost`;
    if (now < until) archive.warn(message, { mailbox: name });
    return now < until;
  }

  /** Call this for each copy that replaces a lost home. */
  takesOver(copy: Copy): void {
    if (this.#isComplete(copy)) return;
    const { name } = copy.record;
    this.#host.archive.takesOverPartly(name);
    this.catchingUp.add(name);
    setTimeout(() => this.catchingUp.delete(name), CATCH_UP).unref();
  }

  /** A copy notes that it is complete, because the archive forgets that when the tasks expire. */
  *check(): Steps {
    for (const copy of this.#waits.keys()) {
      if (copy.isEnded) this.#waits.delete(copy);
      else if (this.#isComplete(copy)) {
        this.#waits.delete(copy);
        copy.record = { ...copy.record, archived: undefined };
        copy.write();
      }
      yield;
    }
  }

  #isComplete({ record: { name, archived } }: Copy): boolean {
    const { archive } = this.#host;
    return (archived === undefined || archive.hasReached(name, archived)) && !archive.lacks(name);
  }
}
