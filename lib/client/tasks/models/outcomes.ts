/** The stored outcomes of model calls that this run has not had, and which of them a request may get. */
import type { TaskEvent } from '../../../wire/task.js';
import { canStream } from './as-stream.js';
import { mostAlike } from './old-outline.js';
import type { Origin } from './stored-answer.js';

/** An answer, or what the handler has got of a call that has failed. */
export interface Outcome extends Pick<TaskEvent, 'n'> {
  /** The name of its checkpoint, as an answer would have it. */
  readonly name: string;
  readonly origin: Origin;
  /** Its content type. */
  readonly type: string;
  readonly isOfEarlierTry?: true;
  body(): Promise<Uint8Array>;
}

/** A request that looks for its outcome. */
export interface Wanted {
  /** The name of its checkpoint, and that of an answer which it has had by position. */
  readonly names: readonly (string | undefined)[];
  readonly origin: Origin;
}

/** The requests of one name in one step, in this run. */
interface Conversation {
  count: number;
  /** See `anchorOf`. */
  readonly anchors: Set<string>;
  isShared: boolean;
  /** A request has had the answer to another. */
  hasEdit: boolean;
}

type Named = Pick<Origin, 'step' | 'name'>;

/** No client tries a request more often. */
const MAX_REPEATS = 100;

const keyOf = ({ step, name }: Named): string => JSON.stringify([step, name]);

function canRead(then: Origin, now: Origin): boolean {
  const { format = now.format, shape = now.shape, status, head } = then;
  return (
    shape === now.shape &&
    (format === now.format || (status === undefined && !head && canStream(format!, now.format!)))
  );
}

export class Outcomes {
  /** By name, and in the order of their events. */
  readonly unused = new Map<string, Outcome>();
  /** By `keyOf`: the stored outcomes of a conversation, by their positions. */
  readonly #byPosition = new Map<string, Outcome[]>();
  /** The keys of the names that have stood for several conversations in an earlier run. */
  readonly #shared = new Set<string>();
  /** The events of the failures behind which an equal request has had an answer. */
  readonly mended = new Set<number>();
  /** By `keyOf` and digest: the events of the failures that this run has had since the last answer. */
  readonly #failures = new Map<string, number[]>();
  /** By `keyOf` and digest: how many such requests this run has made. */
  readonly #counts = new Map<string, number>();
  readonly #conversations = new Map<string, Conversation>();

  add(outcome: Outcome): void {
    const { name, origin } = outcome;
    this.unused.set(name, outcome);
    if (origin.status === undefined) for (const n of origin.repeats ?? []) this.mended.add(n);
    if (origin.isShared) this.#shared.add(keyOf(origin));
    if (origin.name === undefined) return;
    this.askAgain(origin);
    this.#byPosition.getOrInsert(keyOf(origin), [])[origin.position!] = outcome;
  }

  /** The handler has got this outcome for the request. */
  gave({ n, origin: { status } }: Outcome, request: Origin): void {
    const key = keyOf(request) + request.digest;
    if (status === undefined) this.#failures.delete(key);
    else this.#failures.set(key, [...(this.#failures.get(key) ?? []), n].slice(-MAX_REPEATS));
  }

  /** Counts a request. See `Origin.count`. */
  countOf(request: Pick<Origin, 'step' | 'name' | 'digest'>): number {
    const key = keyOf(request) + request.digest;
    const count = this.#counts.get(key) ?? 0;
    this.#counts.set(key, count + 1);
    return count;
  }

  /** See `Origin.repeats`. */
  repeatsOf(request: Origin): readonly number[] | undefined {
    return this.#failures.get(keyOf(request) + request.digest);
  }

  /** A request that is sent again drops the later outcomes of its conversation. */
  askAgain(origin: Origin): void {
    if (origin.name !== undefined) this.#byPosition.get(keyOf(origin))?.splice(origin.position!);
  }

  conversationOf(named: Named): Conversation {
    const begin = (): Conversation => ({ count: 0, anchors: new Set(), isShared: false, hasEdit: false });
    return this.#conversations.getOrInsertComputed(keyOf(named), begin);
  }

  /** The next try of the enclosing step begins it anew. */
  restart(named: Origin): void {
    this.#conversations.delete(keyOf(named));
    for (const map of [this.#failures, this.#counts]) map.delete(keyOf(named) + named.digest);
  }

  /** Whether the name stands for several conversations, and so identifies none. */
  isShared(named: Named): boolean {
    return this.#shared.has(keyOf(named)) || this.#conversations.get(keyOf(named))?.isShared === true;
  }

  /**
   * The outcome that is this request's own: that of the same request, or else that at its position in its conversation.
   * The same request comes first, in case two conversations share the name unnoticed.
   */
  ownOf(request: Wanted): Outcome | undefined {
    const now = request.origin;
    const same = this.#readableBy(now).find((one) => one.origin.name === now.name && isSame(one, request));
    if (same || now.name === undefined || this.isShared(now)) return same;
    const placed = this.#byPosition.get(keyOf(now))?.[now.position!];
    return placed && this.unused.get(placed.name) === placed && canRead(placed.origin, now)
      ? placed
      : undefined;
  }

  /** Whether an earlier run has made a further request in the conversation. */
  goesOnAfter(then: Origin): boolean {
    return (this.#byPosition.get(keyOf(then))?.length ?? 0) > then.position! + 1;
  }

  /** The outcome of an equal request. It may belong to a request that is yet to come. */
  equalTo(request: Wanted): Outcome | undefined {
    const { digest, outline } = request.origin;
    const readable = [...this.#readableBy(request.origin)];
    const equal =
      readable.find((one) => isSame(one, request)) ?? readable.find((one) => one.origin.digest === digest);
    return equal ?? (outline && mostAlike(readable, outline));
  }

  /** The answer that `byPosition` gives. */
  nextFor(now: Origin): Outcome | undefined {
    return this.#readableBy(now).find(
      ({ origin }) => origin.status === undefined && origin.step !== undefined,
    );
  }

  /** The unused outcomes that the request could stand for. */
  rivalsOf(now: Origin): IteratorObject<Outcome, undefined> {
    return this.unused.values().filter(({ origin }) => isRival(origin, now));
  }

  #readableBy(now: Origin): IteratorObject<Outcome> {
    return this.rivalsOf(now).filter(({ origin }) => canRead(origin, now));
  }
}

/** Equal requests have the same name unless a client has put a random key into them. Then their order tells them apart. */
function isSame({ name, origin: then }: Outcome, { names, origin: now }: Wanted): boolean {
  return names.includes(name) || (then.digest === now.digest && then.count === now.count);
}

/** Only steps and names tell calls apart. Release 0.2.0 did not store the step. */
function isRival(then: Origin, now: Origin): boolean {
  return (then.step ?? now.step) === now.step && (then.name ?? now.name) === (now.name ?? then.name);
}
