/**
 * The one way to ask another engine and wait for its answer.
 *
 * The caller adds a request, and sends a control message with the returned reference. The answer repeats the
 * reference, and the caller takes the request out again. If the time limit passes or the target is lost
 * first, the request goes to `onNoAnswer`.
 */

export type NoAnswer = 'timeout' | 'lost';

/**
 * A limit in `checks` counts calls of `check()`. It does not run while this process stalls, so a stalled
 * process does not blame its peers. With `keep`, the request stays after its timeout, and a late answer can
 * still take it.
 */
export type TimeLimit = { readonly ms: number; readonly keep?: boolean } | { readonly checks: number };

interface Entry<Request, Target> {
  readonly target: Target;
  readonly request: Request;
  timer: NodeJS.Timeout | undefined;
  checksLeft: number;
}

/** `Target` identifies the party that must answer. Usually it is the slot of an engine. */
export class PendingRequests<Request, Target = number> {
  readonly #onNoAnswer: (request: Request, reason: NoAnswer, target: Target) => void;
  readonly #entries = new Map<number, Entry<Request, Target>>();
  #nextRef: number;

  /** References rise from `firstRef`. In control messages, 0 means that no answer is expected. */
  constructor(onNoAnswer: (request: Request, reason: NoAnswer, target: Target) => void, firstRef = 1) {
    this.#onNoAnswer = onNoAnswer;
    this.#nextRef = firstRef;
  }

  get size(): number {
    return this.#entries.size;
  }

  /** Returns the reference to send. Without a limit, only an answer or a lost target ends the request. */
  add(target: Target, request: Request, limit?: TimeLimit): number {
    const ref = this.#nextRef++;
    const entry: Entry<Request, Target> = {
      target,
      request,
      timer: undefined,
      checksLeft: Number.POSITIVE_INFINITY,
    };
    this.#entries.set(ref, entry);
    if (limit === undefined) return ref;
    if ('checks' in limit) entry.checksLeft = limit.checks;
    else
      entry.timer = setTimeout(() => {
        if (limit.keep) this.#onNoAnswer(request, 'timeout', target);
        else this.#giveUp(ref, entry, 'timeout');
      }, limit.ms);
    return ref;
  }

  /** Returns a request and leaves it pending. Use it for an answer that comes in pieces. */
  peek(ref: number): Request | undefined {
    return this.#entries.get(ref)?.request;
  }

  /** Ends a request and returns it. If `from` is given, it must be the target of the request. */
  take(ref: number, from?: Target): Request | undefined {
    const entry = this.#entries.get(ref);
    if (entry === undefined || (from !== undefined && from !== entry.target)) return undefined;
    this.#entries.delete(ref);
    clearTimeout(entry.timer);
    return entry.request;
  }

  /** Gives up all requests to a target that will never answer them. */
  lost(target: Target): void {
    for (const [ref, entry] of [...this.#entries])
      if (entry.target === target) this.#giveUp(ref, entry, 'lost');
  }

  /** Gives up the requests that have outlived their limit in checks. */
  check(): void {
    if (this.#entries.size === 0) return;
    // Walk a copy: a request that `onNoAnswer` adds must not lose a check at once.
    for (const [ref, entry] of [...this.#entries])
      if (--entry.checksLeft < 0) this.#giveUp(ref, entry, 'timeout');
  }

  *[Symbol.iterator](): Generator<[ref: number, request: Request]> {
    for (const [ref, { request }] of this.#entries) yield [ref, request];
  }

  #giveUp(ref: number, { request, target }: Entry<Request, Target>, reason: NoAnswer): void {
    if (!this.#entries.has(ref)) return;
    this.take(ref);
    this.#onNoAnswer(request, reason, target);
  }
}

/**
 * The first reference of a process that other nodes answer. They may still answer an earlier process, even of an earlier
 * start of this node. No shard uses a thousand references in a millisecond.
 */
export function freshRef(): number {
  return Date.now() * 1000;
}
