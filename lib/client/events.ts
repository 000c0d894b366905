/**
 * The events of an agent, and a small emitter for them. Node's emitter is not available in browsers. Also, an
 * `error` event here must never throw and never go unnoticed.
 */

import { describe, type ErrorCode, FlowbusError } from '../errors.js';
import { masked } from './masking.js';
import { isPromise, type Message } from './message.js';

/** Reports live messages that this agent subscribed to but did not receive. */
export interface Gap {
  /** How many messages were missed, or undefined if that is unknown. */
  missed: number | undefined;
  /**
   * Why the messages were missed. Newer brokers may add reasons.
   * - `shed`: this agent read too slowly, so the broker dropped messages. The SDK does the same when its
   *   backlog fills up while a handler waits for the broker.
   * - `resume`: the session resumed, but messages were lost with the old connection.
   * - `skipped`: a subscription with `whenSlow` was behind.
   * - `session-lost`: the broker no longer knew the session.
   * - `mesh`: messages from another node may have been lost, as when the link with it has broken.
   * - `history`: a subscription with `replay` asked for messages that are no longer kept.
   * - `draining`: they were sent directly to this agent after it began to drain.
   * - `payload-gone`: a large payload was no longer there when this agent came to read it.
   */
  reason: string;
  /** With the reason `skipped`: the pattern of the subscription, if it is known. */
  pattern?: string | undefined;
}

/** The value of a `disconnect` event. */
export interface Disconnect {
  /** Why the connection ended: DISCONNECTED, or a code from the broker such as SHUTTING_DOWN. */
  code: ErrorCode;
  message: string;
  /** If false, the agent is closed. Call `connect()` to get a new one. */
  reconnecting: boolean;
}

/** The value of a `reconnect` event. */
export interface Reconnect {
  url: string;
  /** How many attempts it took, at least 1. */
  attempts: number;
  /** True if the broker kept the session. Messages that it buffered for this agent follow. */
  resumed: boolean;
}

/** A failed attempt to reconnect. */
export interface ReconnectFailure {
  url: string;
  /** Attempts since the connection was lost, this one included. */
  attempts: number;
  code: ErrorCode;
  message: string;
}

/** A likely mistake in the program. The agent keeps running. */
export interface Warning {
  /**
   * The kind of mistake.
   * - `DATED_PROMPT`: an unnamed request to a model holds today's date, so a replay on another day may stop.
   * - `HANDLER_HANGS`: a handler has not ended within `warnAfter`.
   * - `FOREIGN_WILDCARD`: a pattern uses a wildcard of NATS or MQTT.
   * - `TOKEN_EXPIRING`: the token expires within a minute. It is a fixed string, or its renewal has failed.
   */
  code: 'HANDLER_HANGS' | 'FOREIGN_WILDCARD' | 'DATED_PROMPT' | 'TOKEN_EXPIRING';
  /** One line for a log. */
  message: string;
  /** For `HANDLER_HANGS`: the pattern of the subscription, or `message` for a listener of that event. */
  handler?: string;
  /** For `HANDLER_HANGS`: the topic of the message. */
  topic?: string;
  /** For `HANDLER_HANGS`: the sender of the message. */
  from?: string;
  /** For `FOREIGN_WILDCARD`: the pattern, and the one to write instead. */
  pattern?: string;
  instead?: string;
}

/** The value of a `pressure` event. */
export interface Pressure {
  /**
   * True when pressure begins, false when it ends. Under pressure on the connection, `publish()` returns
   * false.
   */
  active: boolean;
  /**
   * Undefined for pressure on this agent's own connection. Otherwise it names a mailbox that this agent
   * publishes to: `agent:<agentId>`, `group:<group>:<pattern>` or `capability:<capability>`.
   *
   * A mailbox is under pressure when it is over 80 % full. Once full, it refuses messages with MAILBOX_FULL.
   * The pressure ends at 60 %, or when the connection ends.
   */
  mailbox: string | undefined;
}

/** The circuit breaker between a mailbox and this agent has changed. */
export interface BreakerEvent {
  /** `agent:<agentId>`, `group:<group>:<pattern>` or `capability:<capability>`. */
  mailbox: string;
  /**
   * The new state.
   * - `open`: this agent failed too many messages. Other consumers get its portion for `coolDown` milliseconds.
   * - `half-open`: the agent gets one message as a test.
   * - `closed`: the agent gets messages as usual.
   */
  state: 'closed' | 'open' | 'half-open';
  /**
   * The cause of the change. `nack`, `slow-ack` and `timeout` name the last failure. `cool-down` means that
   * the wait is over, and `recovered` that the test succeeded. Newer brokers may add reasons.
   */
  reason: string;
  /** How long the breaker stays open (ms). It is 0 in the other states. */
  coolDown: number;
}

/** The events for `agent.on()`. */
export interface AgentEvents {
  /**
   * A message sent directly to this agent with `send`, `sendTo` or `request`.
   *
   * To answer a request, return the reply or a promise of it. Returning undefined sends no reply. If the
   * listener throws, the request rejects with HANDLER_FAILED. With several listeners, the first reply wins.
   */
  message: (message: Message) => unknown;
  /** This agent has missed live messages. `gap.reason` says why. */
  gap: (gap: Gap) => void;
  /**
   * The connection has ended. If the agent will not reconnect and there is no listener, the SDK calls
   * `console.warn`.
   */
  disconnect: (disconnect: Disconnect) => void;
  /** The agent has reconnected, and all its subscriptions are active again. */
  reconnect: (reconnect: Reconnect) => void;
  /** An attempt to reconnect has failed. */
  reconnectFailed: (failure: ReconnectFailure) => void;
  /**
   * A likely mistake in your program. Without a listener, `console.warn` prints the first warning for each
   * handler or pattern, and for up to 16 topics.
   */
  warning: (warning: Warning) => void;
  /** The send buffer or a target mailbox is filling up, or has room again. */
  pressure: (pressure: Pressure) => void;
  /** A mailbox has paused or resumed delivery because of this agent's failures. */
  breaker: (change: BreakerEvent) => void;
  /**
   * An error that no call could report: a handler threw, a frame was damaged, or the broker refused a live
   * publish. Without a listener, `console.warn` prints the first error of each code, and each failed
   * attempt of a task.
   */
  error: (error: FlowbusError) => void;
}

/** Skipped messages are counted for this long (ms), and then reported in one gap event. */
const GATHER_SKIPPED = 500;

interface Registration<F> {
  readonly listener: F;
  readonly once: boolean;
}

type Registrations = { [K in keyof AgentEvents]: readonly Registration<AgentEvents[K]>[] };

export class Emitter {
  // Lists are replaced, never changed, so a running emit keeps the list that it started with.
  private readonly registrations: Registrations;
  /** Error codes that were already printed. */
  private readonly warned = new Set<ErrorCode>();
  private readonly onListening: (isListening: boolean) => void;
  /** By pattern, how many messages were skipped since the last gap event. Bounded by the subscriptions. */
  private readonly skips = new Map<string | undefined, number>();
  private timer: ReturnType<typeof setTimeout> | undefined = undefined;

  /** `onListening` is called when the first `message` listener is added, and when the last is removed. */
  constructor(onListening: (isListening: boolean) => void = () => {}) {
    this.registrations = {
      message: [],
      gap: [],
      disconnect: [],
      reconnect: [],
      reconnectFailed: [],
      warning: [],
      pressure: [],
      breaker: [],
      error: [],
    };
    this.onListening = onListening;
  }

  add<K extends keyof AgentEvents>(event: K, listener: AgentEvents[K], once: boolean): void {
    if (!Object.hasOwn(this.registrations, event)) {
      throw new FlowbusError(
        'BAD_OPTION',
        `There is no event "${event}"; events are ${Object.keys(this.registrations).join(', ')}.`,
      );
    }
    if (typeof listener !== 'function') {
      throw new FlowbusError('BAD_OPTION', `The listener for "${event}" must be a function.`);
    }
    this.replace(event, [...this.of(event), { listener, once }]);
  }

  remove<K extends keyof AgentEvents>(event: K, listener: AgentEvents[K]): void {
    const list = this.of(event);
    const at = list.findLastIndex((registration) => registration.listener === listener);
    if (at >= 0) this.replace(event, list.toSpliced(at, 1));
  }

  /** Returns the listeners to call now, and removes those added with `once`. */
  take<K extends keyof AgentEvents>(event: K): readonly Registration<AgentEvents[K]>[] {
    const list = this.of(event);
    if (list.some((registration) => registration.once)) {
      this.replace(
        event,
        list.filter((registration) => !registration.once),
      );
    }
    return list;
  }

  get hasMessageListener(): boolean {
    return this.registrations.message.length > 0;
  }

  get hasErrorListener(): boolean {
    return this.registrations.error.length > 0;
  }

  gap(gap: Gap): void {
    for (const { listener } of this.take('gap')) this.guard('gap', listener, gap);
  }

  /**
   * Counts messages that a `skip` or `latest` subscription missed. A later gap event reports them together.
   */
  skipped(pattern: string | undefined, missed: number): void {
    this.skips.set(pattern, (this.skips.get(pattern) ?? 0) + missed);
    this.timer ??= setTimeout(() => this.reportSkipped(), GATHER_SKIPPED);
  }

  reportSkipped(): void {
    clearTimeout(this.timer);
    this.timer = undefined;
    const skips = [...this.skips];
    this.skips.clear();
    for (const [pattern, missed] of skips) {
      this.gap(
        pattern === undefined ? { missed, reason: 'skipped' } : { missed, reason: 'skipped', pattern },
      );
    }
  }

  disconnect(disconnect: Disconnect): void {
    const list = this.take('disconnect');
    const { code, message, reconnecting } = disconnect;
    // Otherwise a program with nothing else to do would exit as if all were well.
    if (list.length === 0 && !reconnecting)
      console.warn(
        `flowbus: the agent is closed: ${code}: ${message} (Listen to 'disconnect' to handle this.)`,
      );
    for (const { listener } of list) this.guard('disconnect', listener, disconnect);
  }

  reconnect(reconnect: Reconnect): void {
    for (const { listener } of this.take('reconnect')) this.guard('reconnect', listener, reconnect);
  }

  reconnectFailed(failure: ReconnectFailure): void {
    for (const { listener } of this.take('reconnectFailed')) this.guard('reconnectFailed', listener, failure);
  }

  /** `isPrinted`: print the warning if there is no listener. */
  warning(warning: Warning, isPrinted: boolean): void {
    const list = this.take('warning');
    if (list.length === 0 && isPrinted)
      console.warn(`flowbus: ${warning.message} (Listen to 'warning' to see every one.)`);
    for (const { listener } of list) this.guard('warning', listener, warning);
  }

  pressure(active: boolean, mailbox: string | undefined): void {
    for (const { listener } of this.take('pressure')) this.guard('pressure', listener, { active, mailbox });
  }

  breaker(change: BreakerEvent): void {
    for (const { listener } of this.take('breaker')) this.guard('breaker', listener, change);
  }

  error(error: FlowbusError): void {
    const list = this.take('error');
    if (list.length === 0) {
      if (this.warned.has(error.code)) return;
      this.warned.add(error.code);
      console.warn(`flowbus: ${error.code}: ${error.message} (Listen to 'error' to see every one.)`);
      return;
    }
    for (const { listener } of list) this.guard('error', listener, error);
  }

  private guard<T>(event: string, listener: (value: T) => unknown, value: T): void {
    const failed = (cause: unknown): void => {
      const text = `listener for '${event}' threw: ${masked(describe(cause))}`;
      // Emitting 'error' for a failed 'error' listener would call that listener again.
      if (event === 'error') console.warn(`flowbus: a ${text}`);
      else this.error(new FlowbusError('HANDLER_FAILED', `A ${text}`, { cause }));
    };
    try {
      const result = listener(value);
      if (isPromise(result)) result.then(undefined, failed);
    } catch (cause) {
      failed(cause);
    }
  }

  private of<K extends keyof AgentEvents>(event: K): readonly Registration<AgentEvents[K]>[] {
    return this.registrations[event];
  }

  private replace<K extends keyof AgentEvents>(
    event: K,
    list: readonly Registration<AgentEvents[K]>[],
  ): void {
    const listened = this.registrations.message.length > 0;
    this.registrations[event] = list as Registrations[K];
    const listens = this.registrations.message.length > 0;
    if (listens !== listened) this.onListening(listens);
  }
}
