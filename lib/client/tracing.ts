/**
 * Records OpenTelemetry spans for the messages that an agent sends and handles. See docs/guides/tracing.md.
 *
 * The user passes the API in, so the SDK depends on no package. Tracing wraps the methods of one agent, so all other
 * agents run without a single check for it.
 */
import { describe, FlowbusError } from '../errors.js';
import { isGeneratedName } from '../security/generated-names.js';
import { agentAddress, capabilityAddress, REPLY_PREFIX } from '../topics/topic.js';
import { textOrHex, toHex } from '../wire/text.js';
import type { Agent } from './agent.js';
import { AssuredMessage } from './mailboxes/assured-message.js';
import { masked } from './masking.js';
import { type Handler, isPromise, type Message } from './message.js';
import type { SendOptions } from './message-options.js';
import type { CallWatcher, OpenTelemetryApi, Span, SpanContext, Tracer } from './open-telemetry.js';
import { providerOf } from './providers.js';
import type { RunningTask, StepOptions, ToolOptions } from './tasks/running-task.js';
import type { TaskHandler } from './tasks/typed-handler.js';

type Attributes = Record<string, string | number | undefined>;

const TRACEPARENT = /^(?!ff)[0-9a-f]{2}-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})$/;

/** A handler remembers its last attempt at this many unfinished messages. */
const MAX_ATTEMPTS_KEPT = 1024;

/** Makes `agent` record spans from now on. */
export function trace(agent: Agent, api: OpenTelemetryApi, encrypts: boolean): void {
  const spans = new Spans(api, agent.agentId, encrypts);
  // The wrappers pass on whatever they get, and leave all checks to the methods.
  const wrap = (name: keyof Agent, wrapper: (call: Call, ...args: never[]) => unknown): void => {
    const call = (agent[name] as Call).bind(agent);
    Object.assign(agent, { [name]: (...args: never[]) => wrapper(call, ...args) });
  };

  const sending =
    (name: string) => (call: Call, target: unknown, payload: unknown, options?: SendOptions) => {
      // A message with a traceparent has its span already. That includes the calls that `sendTo` makes.
      if (options !== undefined && (!isObject(options) || options.traceparent !== undefined))
        return call(target, payload, options);
      const topic = name === 'publish' ? textOf(target) : addressOf(target);
      return spans.send(name, topic, (traceparent) => call(target, payload, { ...options, traceparent }));
    };
  for (const name of ['publish', 'send', 'sendTo', 'request', 'task'] as const) wrap(name, sending(name));

  wrap('work', (call, ...args: unknown[]) => {
    const [first] = args;
    const target =
      typeof first === 'function' ? agent.agentId : isObject(first) ? first : { capability: first };
    const traced = (handler: TaskHandler): TaskHandler => {
      const inSpan = spans.around((_, span, task: RunningTask) => {
        const subtask = task.subtask.bind(task) as Call;
        Object.assign(task, { subtask: sending('subtask').bind(null, subtask) });
        traceRun(task, span, spans);
        return handler(task);
      }, addressOf(target));
      return (task) => inSpan(task.job, task);
    };
    return call(...args.map((arg) => (typeof arg === 'function' ? traced(arg as TaskHandler) : arg)));
  });

  wrap('subscribe', (call, target: unknown, handler: Handler, options?: { group?: string }) => {
    const pattern = textOf(target) ?? addressOf(target);
    const traced =
      typeof handler === 'function'
        ? spans.around((message) => handler(message), pattern, options?.group)
        : handler;
    return call(target, traced, options);
  });

  // `off` must find the same wrapper that `on` has added.
  const listeners = new WeakMap<Handler, Handler>();
  for (const name of ['on', 'once', 'off'] as const)
    wrap(name, (call, event: string, listener: Handler) => {
      if (event !== 'message' || typeof listener !== 'function') return call(event, listener);
      if (!listeners.has(listener))
        listeners.set(
          listener,
          spans.around((message) => listener(message), agentAddress(agent.agentId)),
        );
      return call(event, listeners.get(listener));
    });
}

/** Gives the steps, tools and model calls of one run their spans. A stored result is not computed again, so it gets none. */
function traceRun(task: RunningTask, span: Span, spans: Spans): void {
  if (task.address !== null) span.setAttribute('flowbus.task.address', task.address);
  span.setAttribute('flowbus.task.attempt', task.attempt);
  // A suspended handler never returns.
  task.signal.addEventListener('abort', () => {
    if (task.signal.reason?.code !== 'TASK_SUSPENDED') return;
    span.setAttribute('flowbus.task.suspended', true);
    spans.end(span);
  });
  const { step, tool, addUsage } = task;
  const inSpan = <F>(name: string, attributes: Attributes, fn: F): F =>
    typeof fn === 'function'
      ? (((...given: unknown[]) => spans.inner(name, attributes, () => fn(...given))) as F)
      : fn;
  task.step = (name: string, fn: (signal: never) => unknown, options?: StepOptions) =>
    step.call(
      task,
      name,
      inSpan('step', { 'flowbus.step.name': name }, fn as () => unknown),
      options,
    ) as never;
  task.tool = (
    name: string,
    input: unknown,
    fn: (key: string, signal: never) => unknown,
    options?: ToolOptions,
  ) =>
    tool.call(
      task,
      name,
      input,
      inSpan(
        `execute_tool ${name}`,
        { 'gen_ai.operation.name': 'execute_tool', 'gen_ai.tool.name': name },
        fn as () => unknown,
      ),
      options,
    ) as never;
  task.watchCalls = spans.modelCall;
  task.addUsage = (usage) => {
    const added = addUsage.call(task, usage);
    spans.modelCall(usage.model)({ model: usage.model, input: usage.input ?? 0, output: usage.output ?? 0 });
    return added;
  };
}

/** The operations besides `chat`, by `PaidRequest.format`. */
const OPERATIONS = [
  [/^embed/, 'embeddings'],
  [/generateContent/i, 'generate_content'],
] as const;

type Call = (...args: unknown[]) => unknown;

/** Makes the spans of one agent, with the names and attributes of the conventions for messaging. */
class Spans {
  private readonly api: OpenTelemetryApi;
  private readonly tracer: Tracer;
  private readonly common: Attributes;
  private readonly encrypts: boolean;
  private readonly ended = new WeakSet<Span>();

  constructor(api: OpenTelemetryApi, agentId: string, encrypts: boolean) {
    this.api = api;
    this.encrypts = encrypts;
    this.tracer = api.trace.getTracer('flowbus');
    this.common = { 'messaging.system': 'flowbus', 'messaging.client.id': agentId };
  }

  /** Runs `send` in a producer span. It gets no traceparent while the user has registered no provider. */
  send(operation: string, topic: string | undefined, send: (traceparent?: string) => unknown): unknown {
    const { trace, context, SpanKind } = this.api;
    const attributes = {
      ...this.common,
      'messaging.operation.type': 'send',
      'messaging.operation.name': operation,
      'messaging.destination.name': topic,
    };
    const name = topic === undefined ? operation : `${operation} ${templateOf(topic)}`;
    const span = this.tracer.startSpan(name, { kind: SpanKind.PRODUCER, attributes }, context.active());
    const own = span.spanContext();
    return this.during(span, () => send(trace.isSpanContextValid(own) ? traceparentOf(own) : undefined));
  }

  /** Runs `work` in a child of the active span. */
  inner(name: string, attributes: Attributes, work: () => unknown): unknown {
    const { trace, context } = this.api;
    const span = this.tracer.startSpan(name, { attributes }, context.active());
    return this.during(span, () => context.with(trace.setSpan(context.active(), span), work));
  }

  readonly modelCall: CallWatcher = (model, format = '', url) => {
    const operation = OPERATIONS.find(([form]) => form.test(format))?.[1] ?? 'chat';
    const { context, SpanKind } = this.api;
    const attributes = {
      'gen_ai.operation.name': operation,
      'gen_ai.request.model': model,
      ...(url && { 'gen_ai.provider.name': providerOf(url) }),
    };
    const span = this.tracer.startSpan(
      `${operation} ${model}`,
      { kind: SpanKind.CLIENT, attributes },
      context.active(),
    );
    return (usage, error, answeredBy) => {
      if (answeredBy !== undefined) span.setAttribute('gen_ai.response.model', answeredBy);
      if (usage !== undefined) {
        span.setAttribute('gen_ai.usage.input_tokens', usage.input);
        span.setAttribute('gen_ai.usage.output_tokens', usage.output);
      }
      if (error !== undefined) this.record(span, error);
      this.end(span);
    };
  };

  /** OpenTelemetry warns of a second end. */
  end(span: Span): void {
    if (!this.ended.has(span)) span.end();
    this.ended.add(span);
  }

  /** Returns a handler that runs `handler` in a consumer span. */
  around<Rest extends unknown[]>(
    handler: (message: Message, span: Span, ...rest: Rest) => unknown,
    pattern: string | undefined,
    group?: string,
  ): (message: Message, ...rest: Rest) => unknown {
    const { trace, context, ROOT_CONTEXT, SpanKind } = this.api;
    const attempts = new Attempts();
    const template = pattern && templateOf(pattern);
    const ofHandler = {
      ...this.common,
      'messaging.operation.type': 'process',
      'messaging.operation.name': 'process',
      'messaging.destination.template': template,
      'messaging.consumer.group.name': group,
    };
    return (message, ...rest) => {
      const producer = this.producerOf(message);
      const links = [producer, attempts.lastAt(message)].flatMap((one) => (one ? [{ context: one }] : []));
      // The active context belongs to whatever ran before. And a past message would stretch a finished trace.
      const isChild = producer !== null && !message.isPast;
      const parent = isChild ? trace.setSpanContext(ROOT_CONTEXT, producer) : ROOT_CONTEXT;
      const attributes = { ...ofHandler, ...attributesOf(message) };
      const span = this.tracer.startSpan(
        `process ${template}`,
        { kind: SpanKind.CONSUMER, attributes, links },
        parent,
      );
      attempts.begin(message, span.spanContext());
      const returned = (): void => {
        if (!(message instanceof AssuredMessage)) return;
        if (message.nackReason !== null) this.fail(span, 'nack', message.nackReason);
        else if (message.isOwed || message.isAcked) attempts.finish(message);
      };
      const work = () => context.with(trace.setSpan(parent, span), () => handler(message, span, ...rest));
      return this.during(span, work, returned);
    };
  }

  private producerOf({ traceparent }: Message): SpanContext | null {
    const match = TRACEPARENT.exec(traceparent ?? '');
    if (match === null) return null;
    const [, traceId, spanId, flags] = match;
    const producer = { traceId, spanId, traceFlags: Number.parseInt(flags, 16), isRemote: true };
    return this.api.trace.isSpanContextValid(producer) ? producer : null;
  }

  /**
   * Ends `span` when `work` returns, or when its promise settles. The caller gets the end of a single chain of
   * promises. So a rejection can stay unhandled, and `drain()` can find the handler that awaits it.
   */
  private during(span: Span, work: () => unknown, onReturn?: () => void): unknown {
    const returned = (value: unknown): unknown => {
      onReturn?.();
      this.end(span);
      return value;
    };
    const threw = (error: unknown): never => {
      this.record(span, error);
      this.end(span);
      throw error;
    };
    let result: unknown;
    try {
      result = work();
    } catch (error) {
      threw(error);
    }
    return isPromise(result) ? Promise.resolve(result).then(returned, threw) : returned(result);
  }

  private record(span: Span, error: unknown): void {
    if (this.ended.has(span)) return;
    const type = error instanceof FlowbusError ? error.code : error instanceof Error ? error.name : '_OTHER';
    const message = this.redacted(describe(error));
    if (error instanceof Error) {
      const { name, code, stack = '' } = error as Error & { code?: unknown };
      span.recordException({ name, code, message, stack: this.redacted(stack) } as Error);
    } else span.recordException(message);
    this.fail(span, type, describe(error));
  }

  private fail(span: Span, type: string, message: string): void {
    span.setAttribute('error.type', type);
    span.setStatus({ code: this.api.SpanStatusCode.ERROR, message: this.redacted(message) });
  }

  /** The text of an error may quote an API key, or a payload that the agent encrypts. */
  private redacted(text: string): string {
    return this.encrypts ? '(hidden, because the agent encrypts)' : masked(text);
  }
}

/** The spans of a handler's unfinished attempts. A redelivery links to the previous one. */
class Attempts {
  private readonly spans = new Map<string, SpanContext>();

  lastAt(message: Message): SpanContext | undefined {
    return message instanceof AssuredMessage ? this.spans.get(keyOf(message)) : undefined;
  }

  begin(message: Message, span: SpanContext): void {
    if (!(message instanceof AssuredMessage)) return;
    this.spans.set(keyOf(message), span);
    if (this.spans.size > MAX_ATTEMPTS_KEPT) this.spans.delete(this.spans.keys().next().value!);
  }

  finish(message: AssuredMessage): void {
    this.spans.delete(keyOf(message));
  }
}

/** A mailbox tells messages apart by their sender and id. A live message that a group has stored may have no id. */
function keyOf({ from, messageId, offset }: AssuredMessage): string {
  return messageId === null ? String(offset) : `${from} ${toHex(messageId)}`;
}

function attributesOf(message: Message): Attributes {
  const { messageId, correlation } = message;
  return {
    'messaging.destination.name': message.topic,
    'messaging.message.body.size': message.payloadSize,
    'messaging.message.id': messageId === null ? undefined : textOrHex(messageId),
    'messaging.message.conversation_id': correlation === null ? undefined : toHex(correlation),
    'messaging.flowbus.sender': message.from,
    'messaging.flowbus.priority': message.priority,
    'messaging.flowbus.redelivered': message instanceof AssuredMessage ? message.redelivered : undefined,
  };
}

/** Tracing tools group spans by name. So a name leaves out the levels that are new in each run. */
function templateOf(topic: string): string {
  if (topic.startsWith(REPLY_PREFIX)) return `${REPLY_PREFIX}**`;
  return topic.replace(/[^.]+/g, (level) => (isGeneratedName(level) ? '*' : level));
}

function traceparentOf({ traceId, spanId, traceFlags }: SpanContext): string {
  return `00-${traceId}-${spanId}-${toHex(Uint8Array.of(traceFlags))}`;
}

/** The address of an agentId or of `{ capability }`. Undefined for any other target. */
function addressOf(target: unknown): string | undefined {
  if (typeof target === 'string') return agentAddress(target);
  const capability = isObject(target) && 'capability' in target ? textOf(target.capability) : undefined;
  return capability === undefined ? undefined : capabilityAddress(capability);
}

function textOf(value: unknown): string | undefined {
  return typeof value === 'string' ? value : undefined;
}

function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null;
}
