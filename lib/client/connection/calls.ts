/** Calls are control frames that the broker answers. A reference number matches each answer to its call. */
import { FlowbusError } from '../../errors.js';
import type { RouteReport } from '../../topics/route-report.js';
import type { Consume, Consuming, ControlPayloads, Replay, WhenSlow } from '../../wire/control.js';
import type { Found, Search, Update } from '../../wire/directory-frames.js';
import { Flag } from '../../wire/frame.js';
import { TimeLimit } from '../clock.js';
import type { Message } from '../message.js';

/** Calls that may be pending at a time. */
const MAX_CALLS = 65_536;

/** How long the broker may take to answer a call (ms). */
const CALL_TIMEOUT = 10_000;

/**
 * The calls whose payload has a schema. Of the others, `renew` carries a token, and `everywhere` waits until all
 * reachable nodes know the subscriptions.
 */
export type AskingKind = 'subscribe' | 'subscribeAs' | 'unsubscribe' | 'consume' | 'replay';
/** The payloads of the calls that are JSON with every codec. */
export interface JsonCalls {
  search: Search;
  update: Update;
  route: { topic: string };
  /** It travels as a `route` frame. */
  last: { topic: string; last: true };
}
export type CallKind = AskingKind | keyof JsonCalls | 'renew' | 'everywhere';
export type CallPayload<K extends CallKind> = K extends AskingKind
  ? ControlPayloads[K]
  : K extends keyof JsonCalls
    ? JsonCalls[K]
    : K extends 'renew'
      ? string
      : null;
/** Null stands for a plain ack. */
export type Answer = Found | RouteReport | Consuming | Message | null;
type AnswerTo<K> = K extends 'search'
  ? Found
  : K extends 'route'
    ? RouteReport
    : K extends 'consume'
      ? Consuming
      : K extends 'last'
        ? Answer
        : null;

export interface CallSender {
  /** The agent is between two nodes by its own choice, so no call may fail for it. */
  readonly isMoving: boolean;
  /** Sends the frame. Returns false without a connection. */
  sendCall<K extends CallKind>(kind: K, payload: CallPayload<K>, ref: number, flags: number): boolean;
  /** A call was sent. Its answer may be queued behind messages at the broker. */
  onCall(): void;
}

/** It asks for last values of its own, so that the other handlers do not get them again. */
export interface NewSubscription {
  /** The reference of its subscribe call. The broker labels the values with it. */
  reference: number;
}

interface CallOptions {
  subscription?: NewSubscription | undefined;
  /** No handler awaits the answer, so a busy agent does not read ahead for it. */
  isBackground?: boolean;
}

class Call {
  readonly kind: CallKind;
  readonly payload: CallPayload<CallKind>;
  readonly resolve: (result: Answer) => void;
  readonly reject: (error: FlowbusError) => void;
  timer: TimeLimit | undefined = undefined;
  onEnd: (() => void) | null = null;
  subscription: NewSubscription | null = null;
  isBackground = false;

  constructor(
    kind: CallKind,
    payload: CallPayload<CallKind>,
    resolve: (result: Answer) => void,
    reject: (error: FlowbusError) => void,
  ) {
    this.kind = kind;
    this.payload = payload;
    this.resolve = resolve;
    this.reject = reject;
  }

  get patterns(): readonly string[] {
    const { payload } = this;
    return typeof payload === 'object' && payload !== null && 'patterns' in payload ? payload.patterns : [];
  }
}

export class Calls {
  private readonly sender: CallSender;
  private readonly pending = new Map<number, Call>();
  /** Why no more calls are accepted, or null. */
  private ended: FlowbusError | null = null;
  private lastRef = 0;

  constructor(sender: CallSender) {
    this.sender = sender;
  }

  /** Whether a handler may be waiting for an answer. */
  get isAwaited(): boolean {
    for (const call of this.pending.values()) if (!call.isBackground) return true;
    return false;
  }

  /**
   * Sends a call. Without a connection, a query rejects with DISCONNECTED and other calls wait for the next
   * one. Rejects with LIMIT_REACHED, TIMEOUT or the broker's error.
   */
  open<K extends CallKind>(
    kind: K,
    payload: CallPayload<K>,
    { subscription, isBackground = false }: CallOptions = {},
  ): Promise<AnswerTo<K>> {
    if (this.ended !== null) return Promise.reject(new FlowbusError(this.ended.code, this.ended.message));
    if (this.pending.size >= MAX_CALLS) {
      return Promise.reject(new FlowbusError('LIMIT_REACHED', `${MAX_CALLS} calls are pending already.`));
    }
    return new Promise((resolve, reject) => {
      // `settle` checks that the answer fits the kind of call.
      const take = resolve as (answer: Answer) => void;
      const call = new Call(kind, payload, take, reject);
      call.subscription = subscription ?? null;
      call.isBackground = isBackground;
      this.send(call);
    });
  }

  /** Returns false if no call with that reference is pending. */
  settle(ref: number, result: Answer): boolean {
    const call = this.take(ref);
    if (call === undefined) return false;
    if (fits(call.kind, result)) call.resolve(result);
    else
      call.reject(
        new FlowbusError('BAD_CONTROL', `The broker answered ${call.kind} with the wrong kind of answer.`),
      );
    return true;
  }

  /** Returns false if the error still needs reporting. After `end`, every caller has already had an error. */
  fail(ref: number, error: FlowbusError): boolean {
    const call = this.take(ref);
    if (call === undefined) return this.ended !== null;
    call.reject(error);
    return true;
  }

  /** Resolves when the broker has applied the pattern. */
  async subscribe(pattern: string, subscription?: NewSubscription): Promise<void> {
    await this.open('subscribe', { patterns: [pattern] }, { subscription });
  }

  /** Subscribes with `whenSlow`, or changes `whenSlow` of an existing subscription. */
  async subscribeAs(pattern: string, whenSlow: WhenSlow, subscription?: NewSubscription): Promise<void> {
    await this.open('subscribeAs', { patterns: [pattern], whenSlow }, { subscription });
  }

  consume(request: Consume): Promise<Consuming> {
    return this.open('consume', request);
  }

  /** Resolves when no message can be missed any more. The history follows. */
  async replay(request: Replay): Promise<void> {
    await this.open('replay', request);
  }

  async unsubscribe(patterns: string[]): Promise<void> {
    if (this.ended === null) await this.open('unsubscribe', { patterns });
  }

  /** Resolves when every reachable node knows the subscriptions made so far. */
  async everywhere(): Promise<void> {
    await this.open('everywhere', null);
  }

  /**
   * Resolves when the pending subscribes are answered or their connection has ended. Returns null if none is
   * pending.
   */
  subscribed(): Promise<unknown> | null {
    const calls = [...this.pending.values()].filter(
      ({ kind }) => kind === 'subscribe' || kind === 'subscribeAs',
    );
    if (calls.length === 0) return null;
    return Promise.all(
      calls.map(
        (call) =>
          new Promise<void>((resolve) => {
            call.onEnd = resolve;
          }),
      ),
    );
  }

  has(kind: CallKind): boolean {
    for (const call of this.pending.values()) if (call.kind === kind) return true;
    return false;
  }

  /** The patterns of the pending plain subscribes. */
  subscribing(): Set<string> {
    const calls = [...this.pending.values()].filter(({ kind }) => kind === 'subscribe');
    return new Set(calls.flatMap(({ patterns }) => patterns));
  }

  /** Fails all pending and future calls. */
  end(error: FlowbusError): void {
    this.ended = error;
    for (const ref of [...this.pending.keys()]) this.fail(ref, error);
  }

  /**
   * Queries fail with their connection, because the next one may lead to a node with a different view. So does a
   * renewal, because the next hello has a token of its own.
   */
  disconnected(error: FlowbusError): void {
    for (const [ref, call] of [...this.pending]) {
      call.timer?.cancel();
      call.onEnd?.();
      if ((isQuery(call.kind) && !this.sender.isMoving) || call.kind === 'renew') this.fail(ref, error);
    }
  }

  /**
   * Sends the pending calls again on a new connection. In a new session, `known` holds the patterns of the
   * hello, which are all that the broker knows. In a resumed session it is null, and every call is repeated
   * because the broker may have missed it. Returns the patterns whose `whenSlow` was sent again.
   */
  reconnected(known: Set<string> | null): Set<string> {
    const calls = [...this.pending.values()];
    this.pending.clear();
    const said = new Set<string>();
    for (const call of calls) {
      // In a new session, all handlers need the last values again.
      if (known !== null) call.subscription = null;
      if (known !== null && settledBy(known, call)) call.resolve(null);
      else this.send(call);
      if (call.kind === 'subscribeAs') for (const pattern of call.patterns) said.add(pattern);
    }
    return said;
  }

  private send(call: Call): void {
    const ref = this.nextRef();
    this.pending.set(ref, call);
    if (call.subscription !== null) call.subscription.reference = ref;
    if (this.sender.sendCall(call.kind, call.payload, ref, flagsOf(call))) {
      this.sender.onCall();
      call.timer = new TimeLimit(CALL_TIMEOUT, () => {
        this.fail(
          ref,
          new FlowbusError('TIMEOUT', `The broker did not answer ${call.kind} within ${CALL_TIMEOUT} ms.`),
        );
      });
    } else if (isQuery(call.kind) && !this.sender.isMoving) {
      this.fail(
        ref,
        new FlowbusError(
          'DISCONNECTED',
          `${call.kind === 'route' ? 'A route' : 'The directory'} cannot be queried without a connection.`,
        ),
      );
    }
  }

  private take(ref: number): Call | undefined {
    const call = this.pending.get(ref);
    if (call === undefined) return undefined;
    this.pending.delete(ref);
    call.timer?.cancel();
    call.onEnd?.();
    return call;
  }

  /** References run from 1 to 2^32 - 1, skipping any that are still in use. The calls of tasks draw from them too. */
  nextRef(): number {
    do this.lastRef = this.lastRef === 0xffffffff ? 1 : this.lastRef + 1;
    while (this.pending.has(this.lastRef));
    return this.lastRef;
  }
}

function flagsOf({ kind, payload, subscription }: Call): number {
  if (kind !== 'consume') return subscription === null ? 0 : Flag.retain;
  const { begins, beginsDurable } = payload as Consume;
  return (begins ? Flag.assured : 0) | (beginsDurable ? Flag.retain : 0);
}

function isQuery(kind: CallKind): boolean {
  return kind === 'search' || kind === 'route';
}

function fits(kind: CallKind, answer: Answer): boolean {
  if (kind === 'search') return answer !== null && 'records' in answer;
  if (kind === 'route') return answer !== null && 'nearMisses' in answer;
  if (kind === 'consume') return answer !== null && 'mailbox' in answer;
  return true;
}

/**
 * Whether the hello has already had the call's effect. If not, adds that effect to `known` for the calls that
 * follow.
 */
function settledBy(known: Set<string>, call: Call): boolean {
  if (call.kind === 'subscribeAs') for (const pattern of call.patterns) known.add(pattern);
  if (call.kind !== 'subscribe' && call.kind !== 'unsubscribe') return false;
  const subscribes = call.kind === 'subscribe';
  let settled = true;
  for (const pattern of call.patterns) {
    if (known.has(pattern) === subscribes) continue;
    settled = false;
    if (subscribes) known.add(pattern);
    else known.delete(pattern);
  }
  return settled;
}
