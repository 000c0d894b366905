/**
 * The public face of the SDK. `Agent` checks each call and passes it to the outbox, or to another part of its
 * session.
 */

import { FlowbusError } from '../errors.js';
import type { RouteReport } from '../topics/route-report.js';
import { capabilityAddress, topicProblem, wildcardWarning } from '../topics/topic.js';
import { budgetCallFrom, type NamedBudget } from '../wire/budget.js';
import { Fields } from '../wire/fields.js';
import { Flag } from '../wire/frame.js';
import { isChosenMessageId, namingOf } from '../wire/message-naming.js';
import type { Resolution } from '../wire/promise.js';
import type { Quota } from '../wire/quota.js';
import type { UsageRows } from '../wire/usage-sums.js';
import { checkSignal } from './aborting.js';
import { asFlowbusError, badOption, checkCallOptions, laneOf } from './checks.js';
import { endsWithin } from './clock.js';
import type { AgentUpdate } from './connection/profile.js';
import { ASYNC_DISPOSE } from './disposing.js';
import { type DrainOptions, drainTimeout, finishWork } from './draining.js';
import type { AgentEvents } from './events.js';
import { type FlushOptions, flushOutbox, flushTimeout } from './flushing.js';
import { lastValue } from './last-value.js';
import { checkCapability } from './mailbox-options.js';
import type { Handler, Message } from './message.js';
import {
  ASSURED_OPTIONS,
  type AssuredOptions,
  type AttemptOptions,
  checkLive,
  extensionsOf,
  PUBLISH_OPTIONS,
  type PublishOptions,
  REQUEST_OPTIONS,
  type RequestOptions,
  retainFlag,
  type SendOptions,
  TO_ALL_OPTIONS,
  timeoutOf,
  type WriteOptions,
} from './message-options.js';
import { encodePayload, type Payload } from './payload.js';
import type { QuotaOptions, QuotaTicket } from './quotas.js';
import { type LoopOptions, Loops, type Messages } from './receiving/loops.js';
import {
  ActiveSubscription,
  drainingError,
  type ServeOptions,
  type SubscribeOptions,
  type Subscription,
} from './receiving/subscriptions.js';
import { ByCapability, type Reached } from './requests/by-capability.js';
import type { AgentFilter, AgentKind, AgentRecord, CapabilityTarget } from './requests/directory.js';
import type { Stored } from './requests/requests.js';
import type { OutgoingTopic } from './sending/outgoing-topics.js';
import { CLOSE_LIMIT, type ClientSession } from './session.js';
import type { TaskList, TaskListOptions, TaskOptions } from './tasks/asker.js';
import { ASK_PATIENCE, mailboxOf } from './tasks/asker.js';
import {
  type Capability,
  type IfDeclared,
  isDeclared,
  jsonSchemaOf,
  type PayloadFor,
  type Target,
} from './tasks/capability.js';
import { type ResolveOptions, resolve } from './tasks/resolving.js';
import type { OneTiming, Schedule, ScheduleListOptions, ScheduleOptions } from './tasks/schedules.js';
import { type AskerStateOptions, SharedState } from './tasks/state.js';
import { lineOfAsker } from './tasks/state-lines.js';
import type { Task } from './tasks/task.js';
import { type AskedTurn, type AskedTurnOptions, askedTurns, type Turns } from './tasks/turns.js';
import { type TaskHandler, type TypedHandler, withCheckedInput } from './tasks/typed-handler.js';
import { type UsageOptions, usageOf } from './tasks/usage.js';
import type { Work, WorkOptions } from './tasks/worker.js';

/** Totals since `connect()`, and the current send backlog. */
export interface AgentCounts {
  published: number;
  received: number;
  /** Messages dropped because of a wrong checksum. Each raised an `error` event. */
  checksumMismatches: number;
  /** All dropped frames, including those with a wrong checksum. */
  badFrames: number;
  /** Bytes of messages that wait to be sent. */
  waitingBytes: number;
}

/** A client of the bus, as returned by `connect()`. It reconnects by itself until you call `close()`. */
export class Agent {
  private readonly session: ClientSession;
  private readonly byCapability: ByCapability;
  private readonly loops: Loops;
  /** Null before the first `drain()`. */
  private draining: Promise<void> | null = null;

  /** Internal. Use `connect()`. */
  constructor(session: ClientSession) {
    this.session = session;
    const { line, events, outbox, payloadLine, large, directory } = session;
    const parts = { agentId: this.agentId, line, events, outbox, payloadLine, large, directory };
    this.byCapability = new ByCapability(parts, {
      send: (agentId, payload, options) => this.send(agentId, payload, options) === true,
      ask: (...request) => this.ask(...request),
      drained: (topic) => this.drained(topic),
    });
    this.loops = new Loops(session.line);
  }

  /** The agent's name: the one passed to `connect()`, or a generated one. */
  get agentId(): string {
    return this.session.settings.agentId;
  }

  /**
   * Whether the agent is connected right now. You can publish while it is not: messages wait for the next
   * connection.
   */
  get connected(): boolean {
    return this.session.line.isConnected;
  }

  /** The largest payload that the broker takes, in bytes. For a broker without large payloads it is its `maxPayload`. */
  get maxMessage(): number {
    const { maxMessage, maxPayload } = this.session.payloadLine;
    return maxMessage || maxPayload;
  }

  /** The name of the node that this agent is connected to, or was connected to last. */
  get node(): string {
    return this.session.line.node;
  }

  /** The protocol number of that node. It rises with each release that adds to the wire. */
  get protocol(): number {
    return this.session.line.protocol;
  }

  /** A snapshot of the message counters. */
  get counts(): AgentCounts {
    const { outbox, inbox, large, largeBodies } = this.session;
    return {
      published: outbox.published,
      received: inbox.counts.messages,
      checksumMismatches: inbox.counts.checksumMismatches,
      badFrames: inbox.counts.badFrames,
      waitingBytes: outbox.waiting + this.byCapability.waiting + large.bytes + largeBodies.bytes,
    };
  }

  /**
   * Subscribes without a handler, for a `for await` loop. A slow loop slows the publishers, like a slow handler.
   * Leaving the loop unsubscribes, and `close()` and `drain()` end it.
   *
   * A job is acked when the loop asks for the next one. Leaving the loop nacks it, so call `msg.ack()` before
   * a `break`.
   *
   * @example
   * for await (const msg of await agent.subscribe('sensor.*.temp')) console.log(msg.json());
   */
  subscribe(target: string | CapabilityTarget, options?: LoopOptions): Promise<Messages>;
  /**
   * Calls `handler` for every message whose topic matches `pattern`. In a pattern, `*` matches one level and
   * `**` any number of levels.
   *
   * After `await subscribe()` you receive everything published on this node from then on. Messages may arrive
   * before it resolves. A message that matches several of your patterns goes to the handler of each.
   *
   * Rejects with BAD_PATTERN, BAD_OPTION, FORBIDDEN_TOPIC, LIMIT_REACHED, TIMEOUT or CLOSED. With `group` it
   * can also reject with NO_JOURNAL, JOURNAL_FULL or, after retrying for 12 s, MAILBOX_UNAVAILABLE.
   *
   * @example
   * await agent.subscribe('sensor.*.temp', (msg) => console.log(msg.topic, msg.json()));
   */
  subscribe(pattern: string, handler: Handler, options?: SubscribeOptions): Promise<Subscription>;
  /**
   * Shares the work that is sent to a capability with `{ assured: true }`. You must have listed the
   * capability in `connect()` or `update()`.
   *
   * Each message goes to one subscriber, and is kept until it is acked, even while no subscriber is online.
   * Live messages to the capability arrive as `message` events instead. Rejects like a subscription with
   * `group`.
   *
   * @example
   * await agent.subscribe({ capability: 'ocr' }, async (msg) => recognize(msg.payload));
   */
  subscribe(target: CapabilityTarget, handler: Handler, options?: ServeOptions): Promise<Subscription>;
  async subscribe(
    target: string | CapabilityTarget,
    handler?: Handler | LoopOptions,
    options?: SubscribeOptions,
  ): Promise<Subscription> {
    this.session.line.checkOpen();
    if (typeof handler !== 'function') {
      if (options !== undefined || handler === null || typeof (handler ?? {}) !== 'object')
        throw badOption('handler', handler, 'a function');
      return this.loops.open(handler, (take, limited) => this.subscribe(target as string, take, limited));
    }
    const { subscriptions, memberships, events, dispatch } = this.session;
    if (this.draining !== null) {
      const isLive = typeof target === 'string' && options?.group === undefined;
      // If later handlers could subscribe too, each message could cause the next, and the drain would never end.
      if (!isLive || !(await dispatch.runs.caller())?.predatesDrain) throw drainingError();
      this.session.line.checkOpen();
    }
    if (typeof target === 'object' && target !== null)
      return memberships.serve(target.capability, handler, options);
    const subscribing =
      options?.group === undefined
        ? subscriptions.add(target, handler, options)
        : memberships.join(target, options.group, handler, options);
    const warning = typeof target === 'string' ? wildcardWarning(target) : null;
    if (warning !== null) events.warning(warning, true);
    const caller = await dispatch.runs.noteSubscribe(subscriptions.made);
    const subscription = await subscribing;
    if (subscription instanceof ActiveSubscription) caller?.addStream(subscription);
    return subscription;
  }

  /**
   * Publishes a message and resolves once every matching mailbox has stored it.
   *
   * If the connection breaks before the ack, the SDK sends the message again and the broker stores it only
   * once. You can safely repeat a publish yourself by using the same `messageId`.
   *
   * Rejects with NO_MAILBOX, MAILBOX_FULL, JOURNAL_FULL, MAILBOX_UNAVAILABLE, POOL_FULL, TIMEOUT, or any error of
   * a live publish.
   *
   * @example
   * await agent.publish('jobs.resize', { id: 7 }, { assured: true });
   */
  publish(topic: string, payload: Payload, options: PublishOptions & { assured: true }): Promise<Stored>;
  /**
   * Publishes a live message. It goes to the current subscribers, at most once. Bytes are copied during the
   * call. The payload may be as large as the broker's `maxMessage`.
   *
   * Returns false if you should slow down, because the send buffer is filling up or a subscriber of this
   * topic is behind. The message is still sent. Await `drained()` before you publish the next one.
   *
   * Throws BAD_TOPIC, BAD_OPTION, PAYLOAD_TOO_LARGE, BUFFER_FULL or CLOSED. In that case the message is not
   * sent.
   *
   * @example
   * agent.publish('sensor.kitchen.temp', { celsius: 21 });
   */
  publish(
    topic: string,
    payload: Payload,
    options?: PublishOptions & { assured?: false | undefined },
  ): boolean;
  /** Returns a promise if `options.assured` is true, and otherwise a boolean. See the other two forms. */
  publish(topic: string, payload: Payload, options?: PublishOptions): boolean | Promise<Stored>;
  publish(topic: string, payload: Payload, options?: PublishOptions): boolean | Promise<Stored> {
    const { outbox, topics, settings } = this.session;
    if (options === undefined) return outbox.write(topics.get(topic), payload, settings.lane, 0, null);
    checkCallOptions(options, PUBLISH_OPTIONS);
    return this.publishAs(false, topic, payload, options);
  }

  /**
   * Stores a message in one agent's mailbox, whether or not that agent is online. Resolves and rejects like
   * an assured `publish()`.
   */
  send(agentId: string, payload: Payload, options: AssuredOptions & { assured: true }): Promise<Stored>;
  /**
   * Sends a live message to one agent, which receives it as a `message` event. Returns and throws like
   * `publish()`.
   */
  send(
    agentId: string,
    payload: Payload,
    options?: AssuredOptions & { assured?: false | undefined },
  ): boolean;
  /** Returns a promise if `options.assured` is true, and otherwise a boolean. See the other two forms. */
  send(agentId: string, payload: Payload, options?: AssuredOptions): boolean | Promise<Stored>;
  send(agentId: string, payload: Payload, options?: AssuredOptions): boolean | Promise<Stored> {
    const { outbox, topics, settings } = this.session;
    if (options === undefined) return outbox.write(topics.to(agentId), payload, settings.lane, 0, null);
    checkCallOptions(options, ASSURED_OPTIONS);
    return this.publishAs(true, agentId, payload, options);
  }

  /**
   * Sends a live message to every online agent of a kind, on all nodes. That includes busy agents, and this one.
   * Each receives it as a `message` event.
   *
   * Resolves once all copies are in the send buffer. Agents that this one may not send to are left out, and
   * counted. Rejects with FORBIDDEN_TOPIC if that leaves none, and with any error of `send()` or `agents()`.
   *
   * @example
   * const { reached } = await agent.sendTo({ type: 'worker' }, 'reload', { all: true });
   */
  sendTo(target: AgentKind, payload: Payload, options: SendOptions & { all: true }): Promise<Reached>;
  /**
   * Stores a message in the mailbox of a capability, whether or not a worker is online. One of the agents
   * that subscribe to `{ capability }` gets it.
   *
   * Resolves and rejects like an assured `publish()`. NO_MAILBOX means that no agent has ever subscribed.
   */
  sendTo(
    target: CapabilityTarget,
    payload: Payload,
    options: AssuredOptions & { assured: true },
  ): Promise<Stored>;
  /**
   * Sends a live message to one online agent that has a capability, taking the free agents in turn. The
   * agent receives it as a `message` event.
   *
   * The list of agents is cached for a second, or up to two while it is refreshed. Without a cached list, the
   * message waits for the directory. If no agent is online, you get an `error` event with UNKNOWN_AGENT.
   * Returns and throws like `publish()`.
   */
  sendTo(
    target: CapabilityTarget,
    payload: Payload,
    options?: AssuredOptions & { assured?: false | undefined; all?: false | undefined },
  ): boolean;
  /** Returns a promise if `options.assured` is true, and otherwise a boolean. See the other forms. */
  sendTo(target: CapabilityTarget, payload: Payload, options?: AssuredOptions): boolean | Promise<Stored>;
  sendTo(
    target: AgentKind,
    payload: Payload,
    options?: AssuredOptions & { all?: boolean | undefined },
  ): boolean | Promise<Stored | Reached> {
    if (typeof options === 'object' && options !== null && 'all' in options) {
      const { all, ...rest } = options;
      if (all === true) return this.sendToAll(target, payload, rest);
      if (all !== undefined && all !== false) throw badOption('all', all, 'true or false');
      return this.sendTo(target as CapabilityTarget, payload, rest);
    }
    const capability = capabilityOf(target);
    this.session.line.checkOpen();
    // Check now: by the time the directory answers, this call has returned and cannot throw.
    if (options !== undefined) checkCallOptions(options, ASSURED_OPTIONS);
    if (options?.assured === true) {
      const { topics } = this.session;
      const address = () => topics.get(capabilityAddress(checkCapability(capability)));
      return this.publishAssured(address, payload, options);
    }
    if (options !== undefined) checkLive(options);
    return this.byCapability.send(capability, payload, options);
  }

  /**
   * Sends a request and resolves with the reply. `target` is an agentId, or `{ capability }` for any agent
   * that has that capability.
   *
   * Rejects with any error of `publish()`, or with:
   * - UNKNOWN_AGENT: no such agent is online.
   * - TIMEOUT: no reply came within `timeout` (default 5 s).
   * - POOL_FULL: that time has ended while a large request waited for room at the broker.
   * - HANDLER_FAILED: the other agent's listener threw. The error includes its message.
   * - DISCONNECTED: the connection broke or the other agent left. The request may have been served.
   * - ABORTED: `signal` has fired.
   * - LIMIT_REACHED: 65,536 requests are already pending.
   *
   * With `retry`, the request goes again after UNKNOWN_AGENT and DISCONNECTED.
   *
   * @example
   * const reply = await agent.request('translator', { text: 'hello' });
   */
  async request(
    target: string | CapabilityTarget,
    payload: Payload,
    options: RequestOptions = {},
  ): Promise<Message> {
    this.session.line.checkOpen();
    checkCallOptions(options, REQUEST_OPTIONS);
    const timeout = timeoutOf(options);
    if (options.signal !== undefined) checkSignal(options.signal);
    const { retries } = this.session;
    if (options.retry === undefined && !retries.expectsStragglers)
      return this.requestOnce(target, payload, options, timeout);
    return retries.run((...request) => this.requestOnce(target, ...request), payload, options, timeout);
  }

  /**
   * Gives a task to an agent, or to any worker of `{ capability }`. Resolves when the broker has stored it. The
   * same `id` and payload find the same task again.
   *
   * Rejects with BAD_OPTION, SCHEMA_MISMATCH, NO_MAILBOX, MAILBOX_FULL, JOURNAL_FULL, NO_JOURNAL, FORBIDDEN_TOPIC,
   * PAYLOAD_TOO_LARGE, POOL_FULL or BUFFER_FULL. It rejects with TIMEOUT after a minute without a
   * connection or without the mailbox. The task may then exist, so ask again with the same `id`.
   *
   * @example
   * const task = await agent.task({ capability: 'review' }, { change: 17 }, { id: 'review-17' });
   * console.log((await task.result()).json());
   */
  task<Sent = unknown, Result = unknown>(
    to: Target<Sent, Result>,
    payload: PayloadFor<Sent>,
    options?: TaskOptions,
  ): Promise<Task<Sent, Result>> {
    return this.session.asker.ask(to, payload as Payload, options) as Promise<Task<Sent, Result>>;
  }

  /**
   * Lists one page of the tasks that this agentId or its owner has submitted, on all nodes. Rejects with MAILBOX_UNAVAILABLE if
   * a shard or a node does not answer, unless you pass `partial`.
   *
   * @example
   * for (const task of (await agent.tasks({ state: 'asking' })).tasks) await task.cancel();
   */
  tasks(options?: TaskListOptions): Promise<TaskList> {
    return this.session.asker.list(options);
  }

  /**
   * The latest tasks of a conversation, oldest first, each with its input and its result.
   *
   * @example
   * for (const { input, result } of await agent.turns(chat, 'ann', { tenant: 'acme' })) show(input, result);
   */
  turns<Sent = unknown, Returned = unknown>(
    to: Target<Sent, unknown, Returned>,
    conversation: string,
    options?: AskedTurnOptions,
  ): Promise<Turns<AskedTurn<Sent, Returned>>> {
    return askedTurns(this.session.asker, to, conversation, options) as Promise<AskedTurn<Sent, Returned>[]>;
  }

  /**
   * Gives `value` to each task of `to` that waits for `task.promise(name)`, now or within `ttl`. Resolves when the value
   * is stored. Needs the right `resolve`. Rejects like `task()`, with TOO_MANY_PROMISES, or with NAME_TAKEN if the promise
   * has another value.
   */
  resolve(
    to: string | CapabilityTarget,
    name: string,
    value: Payload,
    options?: ResolveOptions,
  ): Promise<Resolution> {
    return resolve(this.session.services, this.session.asker, to, name, value, options);
  }

  /**
   * The state with this name that this agent shares with its tasks for `to`, and with their subtasks. Its calls need the
   * right to submit such tasks. With a task as `to`, it is the state that this task sees: a fork has its own. Throws BAD_OPTION.
   */
  state<Values = unknown>(
    to: string | CapabilityTarget | Pick<Task, 'address'>,
    name: string,
    options: AskerStateOptions = {},
  ): SharedState<Values> {
    const task = (to as Partial<Task> | null)?.address;
    checkCallOptions(options, task === undefined ? ['tenant', 'plain'] : ['plain']);
    const place = task === undefined ? { to: mailboxOf(to), tenant: options.tenant } : { task };
    const { services, asker, keyring } = this.session;
    return new SharedState(lineOfAsker(services, asker, keyring.encryption, place, name), name, options);
  }

  /**
   * Lets the broker submit a task at fixed times. The same name and target replace the schedule, so a program can
   * declare it at each start. Rejects like `task()`, or with TOO_MANY_SCHEDULES.
   *
   * @example
   * await agent.schedule('nightly', { capability: 'report' }, {}, { cron: '0 3 * * *', timeZone: 'Europe/Berlin' });
   */
  schedule<Sent = unknown, Declared = unknown>(
    name: string,
    to: Target<Sent, unknown, unknown, Declared>,
    payload: PayloadFor<Sent>,
    options: ScheduleOptions & IfDeclared<Declared, OneTiming, unknown>,
  ): Promise<Schedule> {
    return this.session.schedules.set(name, to, payload as Payload, options);
  }

  /** Removes a schedule, if there is one. Its open runs go on. */
  unschedule(name: string, to: string | CapabilityTarget): Promise<void> {
    return this.session.schedules.remove(name, to);
  }

  /** The schedules of this `agentId` or its owner, by name. */
  schedules(options?: ScheduleListOptions): Promise<Schedule[]> {
    return this.session.schedules.list(options);
  }

  /**
   * Sums the model calls of the open and archived tasks that this agent has submitted, and of their subtasks. Rejects with
   * TIMEOUT if a part of them stays out of reach.
   *
   * @example
   * for (const { tenant, model, input, cached, output } of await agent.usage({ since })) bill(tenant, model, input, cached, output);
   */
  usage(options?: UsageOptions): Promise<UsageRows> {
    return usageOf(this.session, options);
  }

  /** The limit and the use of a named budget of this `agentId` or its owner. Null if no task has named it. */
  async budget(name: string): Promise<NamedBudget | null> {
    const call = budgetCallFrom(new Fields({ name }, 'BAD_OPTION', 'budget'));
    return (await this.session.services.service(call, { patience: ASK_PATIENCE })).budget;
  }

  /**
   * Waits for a turn in a quota that all agents of the cluster share, and then runs `work`. Returns its result.
   * Rejects with BAD_OPTION, FORBIDDEN, ABORTED, or the error of `work`.
   *
   * @example
   * const image = await agent.withQuota({ name: 'gpu', concurrency: 2 }, () => render(scene));
   */
  withQuota<T>(
    quota: Quota,
    work: (ticket: QuotaTicket) => T | Promise<T>,
    options: QuotaOptions = {},
  ): Promise<T> {
    return this.session.quotas.run(quota, work, options, this.session.settings.lane);
  }

  /** Serves the tasks that are sent to this agentId. Plain jobs in its mailbox still go to `message` listeners. */
  work(handler: TaskHandler, options?: WorkOptions): Promise<Work>;
  /**
   * Claims a capability, and serves its tasks. The handler returns the result. A throw fails the task. With a
   * declaration, an input that does not fit its schema fails the task too, without a retry.
   *
   * Rejects with BAD_OPTION, with FORBIDDEN for a capability that the agent may not claim, and like a subscription
   * with `group`. Without an await, that is an unhandled rejection.
   *
   * @example
   * agent.work('review', async (task) => review(task.json(), task.signal), { concurrency: 4 });
   */
  work<Sent, Input, Returned, Declared = unknown, IsDurable extends boolean = false>(
    capability: string | (Capability<Sent, unknown, Input, Returned> & { readonly schemas: Declared }),
    handler: IfDeclared<Declared, TypedHandler<Sent, Input, Returned, IsDurable>, TaskHandler>,
    options?: WorkOptions & { durable?: IsDurable | undefined },
  ): Promise<Work>;
  work(first: string | Capability | TaskHandler, second?: unknown, third?: WorkOptions): Promise<Work> {
    const { workers } = this.session;
    if (typeof first === 'function') return workers.work(undefined, first, second as WorkOptions);
    if (!isDeclared(first)) return workers.work(first, second as TaskHandler, third);
    const handler = withCheckedInput(first, second as TaskHandler);
    return workers.work(first.capability, handler, third, jsonSchemaOf(first));
  }

  /**
   * Lists the agents of the whole cluster that match `filter`. Rejects with BAD_OPTION, DISCONNECTED or
   * TIMEOUT.
   */
  async agents(filter?: AgentFilter): Promise<AgentRecord[]> {
    this.session.line.checkOpen();
    return this.session.directory.agents(filter);
  }

  /**
   * Changes this agent's entry in the directory. Resolves when every shard of its node has the change. Other nodes
   * follow within moments. The change outlasts a reconnect, and without a connection it waits for the next one.
   *
   * Calls that wait behind an unanswered one are merged, and succeed or fail together. Rejects with BAD_OPTION,
   * TIMEOUT, or FORBIDDEN for a capability that the agent may not claim.
   *
   * @example
   * await agent.update({ busy: true });
   */
  async update(changes: AgentUpdate): Promise<void> {
    this.session.line.checkOpen();
    return this.session.profile.update(changes);
  }

  /**
   * Lists the agents, groups and mailboxes of the whole cluster that a message on `topic` would reach. If there are
   * none, `nearMisses` has the patterns that almost match.
   *
   * Rejects with BAD_TOPIC, FORBIDDEN_TOPIC, LIMIT_REACHED, DISCONNECTED or TIMEOUT.
   */
  async route(topic: string): Promise<RouteReport> {
    this.session.line.checkOpen();
    return this.session.calls.open('route', { topic: checkTopic(topic) });
  }

  /**
   * Resolves with the value that was last published on `topic` with `retain`, or with null if there is none.
   * Without a connection it waits for the next one.
   *
   * Rejects with BAD_TOPIC, TIMEOUT, or FORBIDDEN_TOPIC if the agent may not subscribe to the topic.
   *
   * @example
   * const state = (await agent.last('rover.r1.state'))?.json();
   */
  async last(topic: string): Promise<Message | null> {
    const { outbox, calls, payloadLine } = this.session;
    this.session.line.checkOpen();
    // The question must not overtake a value that this agent has just published.
    outbox.sender.flush();
    return lastValue(calls, payloadLine, checkTopic(topic));
  }

  /**
   * Resolves when you may publish again after `publish()` returned false.
   *
   * With `topic`, it waits for that topic. Without, it waits for every topic on which `publish()` has
   * returned false since the last call. Rejects with BAD_TOPIC, or if the agent ends first.
   *
   * @example
   * if (!agent.publish(topic, data)) await agent.drained(topic);
   */
  async drained(topic?: string): Promise<void> {
    const { outbox, topics, large } = this.session;
    if (topic === undefined && this.byCapability.waiting > 0) await this.byCapability.sent();
    if (large.isFull) await large.drained(topic);
    await outbox.drained(topic === undefined ? null : topics.get(topic));
  }

  /**
   * Resolves when the broker has every message that was published before this call. It waits for held topics, for
   * the agent's rate, and for a connection. The agent stays usable.
   *
   * Rejects with MESSAGES_LOST if a connection broke since the last `flush()` and live messages may be lost, and
   * with the broker's error if it has refused one. Also rejects with TIMEOUT, or if the agent ends first.
   *
   * @example
   * agent.publish('order.placed', order);
   * await agent.flush({ timeout: 5000 });
   */
  async flush(options: FlushOptions = {}): Promise<void> {
    const { session, byCapability } = this;
    session.line.checkOpen();
    checkCallOptions(options, ['timeout']);
    const timeout = options.timeout === undefined ? null : timeoutOf(options);
    let isWanted = true;
    const flush = (): Promise<void> => flushOutbox(session, () => isWanted);
    const flushing = byCapability.waiting > 0 ? byCapability.sent().then(flush) : flush();
    if (timeout === null) return flushing;
    if (await endsWithin(flushing, timeout)) return;
    isWanted = false;
    throw flushTimeout(session, timeout);
  }

  /**
   * Finishes the agent's work, so that `close()` loses nothing.
   *
   * The agent handles the live messages it has received, finishes the jobs it has started, and returns the
   * other jobs. Then it awaits pending replies and acks, and sends everything that was published. After
   * that, `publish()` throws CLOSED. The connection stays open until `close()`.
   *
   * Without a connection, `drain()` waits for the next one. A handler may await `drain()`, which then does
   * not wait for that handler. Rejects with TIMEOUT, or if the agent ends first.
   */
  async drain(options: DrainOptions = {}): Promise<void> {
    const { session } = this;
    session.line.checkOpen();
    // A signal handler or a timer may pass an argument of its own.
    if (typeof options === 'object' && options !== null) checkCallOptions(options, ['timeout']);
    const timeout = options?.timeout === undefined ? null : timeoutOf(options);
    this.draining ??= Promise.race([finishWork(session, this.byCapability, timeout), session.line.ended]);
    this.draining.catch(() => undefined);
    await session.dispatch.runs.excuseCaller();
    if (timeout === null) await this.draining;
    else if (!(await endsWithin(this.draining, timeout))) throw drainTimeout(session, timeout);
  }

  /**
   * Ends the agent permanently. Pending calls reject with CLOSED. `close()` itself never rejects.
   *
   * Unsent messages get one second to leave. An `error` event with MESSAGES_LOST counts the rest. Await
   * `drain()` first to lose nothing.
   */
  async close(): Promise<void> {
    const { session, byCapability } = this;
    if (byCapability.waiting + session.large.bytes > 0 && session.line.isConnected) {
      session.dispatch.stop();
      session.consumers.removeAll();
      const sent = byCapability.sent().then(() => session.large.sent());
      await endsWithin(sent, CLOSE_LIMIT).catch(() => undefined);
    }
    await session.close();
  }

  /** `await using` closes the agent. */
  [ASYNC_DISPOSE](): Promise<void> {
    return this.close();
  }

  /** Adds a listener. `AgentEvents` lists the events. */
  on<K extends keyof AgentEvents>(event: K, listener: AgentEvents[K]): this {
    this.session.events.add(event, listener, false);
    return this;
  }

  /** Adds a listener that is removed after its first call. */
  once<K extends keyof AgentEvents>(event: K, listener: AgentEvents[K]): this {
    this.session.events.add(event, listener, true);
    return this;
  }

  /** Removes a listener. */
  off<K extends keyof AgentEvents>(event: K, listener: AgentEvents[K]): this {
    this.session.events.remove(event, listener);
    return this;
  }

  private laneOf(options: SendOptions): number {
    return options.priority === undefined ? this.session.settings.lane : laneOf(options.priority);
  }

  /** Publishes with options. `name` is an agentId if `isAgent`, otherwise a topic. */
  private publishAs(
    isAgent: boolean,
    name: string,
    payload: Payload,
    options: PublishOptions,
  ): boolean | Promise<Stored> {
    const { outbox, topics } = this.session;
    if (options.assured === true) {
      const topic = (): OutgoingTopic => (isAgent ? topics.to(name) : topics.get(name));
      return this.publishAssured(topic, payload, options);
    }
    checkLive(options);
    const topic = isAgent ? topics.to(name) : topics.get(name);
    return outbox.write(topic, payload, this.laneOf(options), retainFlag(options), options);
  }

  /** Not an async function, which would allocate a second promise for each message. */
  private publishAssured(
    topic: () => OutgoingTopic,
    payload: Payload,
    options: PublishOptions,
  ): Promise<Stored> {
    const { session } = this;
    const { outbox, requests, dispatch } = session;
    try {
      session.line.checkOpen();
      const outgoing = topic();
      // Without an explicit timeout, the message waits for a slow subscriber or the rate, like a live message.
      const obstacle = options.timeout === undefined ? outgoing : null;
      const timeout = timeoutOf(options, session.failover.patience);
      const { key, ack } = requests.openAssured(timeout, options.messageId ?? undefined, obstacle);
      try {
        const extensions = extensionsOf(options, requests.messageId);
        const sent = isChosenMessageId(options.messageId)
          ? this.named(outgoing, payload, extensions)
          : payload;
        outbox.write(outgoing, sent, this.laneOf(options), Flag.assured | retainFlag(options), extensions);
        dispatch.listen();
      } catch (error) {
        requests.failAssured(key, asFlowbusError(error));
      }
      return ack;
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /** Tells the mailboxes what a chosen `messageId` stands for. Returns the payload, so that it is encoded only once. */
  private named({ text }: OutgoingTopic, payload: Payload, extensions: WriteOptions): Payload {
    const { settings, outbox } = this.session;
    const encoded = encodePayload(payload);
    extensions.naming = namingOf(text, outbox.writer.encryption.digestOf(encoded), settings.hasChosenName);
    return encoded;
  }

  private async sendToAll(kind: AgentKind, payload: Payload, options: SendOptions): Promise<Reached> {
    this.session.line.checkOpen();
    checkCallOptions(options, TO_ALL_OPTIONS);
    return this.byCapability.sendToAll(kind, payload, options);
  }

  private requestOnce(
    target: string | CapabilityTarget,
    payload: Payload,
    options: AttemptOptions,
    timeout: number,
  ): Promise<Message> {
    if (typeof target === 'string') return this.ask(target, payload, options, timeout);
    return this.byCapability.request(capabilityOf(target), payload, options, timeout);
  }

  private ask(agentId: string, payload: Payload, options: AttemptOptions, timeout: number): Promise<Message> {
    const { requests, watch } = this.session;
    const { signal, repeat } = options;
    const writeAgain = repeat && (() => repeat((ttl) => this.writeRequest(agentId, payload, options, ttl)));
    const { key, reply } = requests.openRequest(agentId, timeout, signal, writeAgain);
    watch.start();
    try {
      this.writeRequest(agentId, payload, options, options.ttl ?? timeout);
    } catch (error) {
      requests.failRequest(key, asFlowbusError(error));
    }
    return reply;
  }

  private writeRequest(agentId: string, payload: Payload, options: AttemptOptions, ttl: number): void {
    const { outbox, topics, requests, dispatch, line } = this.session;
    const extensions: WriteOptions = {
      replyTo: line.replyAddress,
      correlation: requests.correlation,
      ttl,
      key: options.key,
      traceparent: options.traceparent,
      headers: options.headers,
      compress: options.compress,
    };
    outbox.write(topics.to(agentId), payload, this.laneOf(options), 0, extensions);
    dispatch.listen();
  }
}

function checkTopic(topic: string): string {
  const problem = typeof topic === 'string' ? topicProblem(topic) : 'the topic is not a string';
  if (problem === null) return topic;
  throw new FlowbusError('BAD_TOPIC', `${String(topic)} is not a valid topic: ${problem}.`);
}

function capabilityOf(target: unknown): string {
  if (typeof target === 'object' && target !== null) {
    if ('all' in target && target.all)
      throw new FlowbusError(
        'BAD_OPTION',
        'all belongs in the options of sendTo(), not in the receiver: sendTo(receiver, payload, { all: true }).',
      );
    if ('capability' in target && typeof target.capability === 'string') return target.capability;
  }
  const isKind =
    typeof target === 'object' && target !== null && ('type' in target || 'capabilities' in target);
  const hint = isKind ? '. Only sendTo() with { all: true } takes a type or several capabilities' : '';
  throw badOption('The receiver', target, `an agentId or { capability: string }${hint}`);
}
