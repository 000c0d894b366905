/** The option `openTelemetry`. Its types stand here, so that users need no package for them. */
import { FlowbusError } from '../errors.js';
import type { CallUsage } from '../wire/usage.js';

export interface SpanContext {
  traceId: string;
  spanId: string;
  traceFlags: number;
  isRemote?: boolean;
}

export interface Span {
  spanContext(): SpanContext;
  setAttribute(name: string, value: string | number | boolean): unknown;
  setStatus(status: { code: number; message?: string }): unknown;
  recordException(exception: Error | string): void;
  end(): void;
}

interface Context {
  getValue(key: symbol): unknown;
  setValue(key: symbol, value: unknown): Context;
  deleteValue(key: symbol): Context;
}

export interface Tracer {
  startSpan(name: string, options: object, context: Context): Span;
}

/** The part of the module `@opentelemetry/api`, version 1, that the SDK uses. */
export interface OpenTelemetryApi {
  readonly trace: {
    getTracer(name: string): Tracer;
    setSpan(context: Context, span: object): Context;
    setSpanContext(context: Context, spanContext: SpanContext): Context;
    isSpanContextValid(spanContext: SpanContext): boolean;
  };
  readonly context: {
    active(): Context;
    with(context: Context, work: () => unknown): unknown;
  };
  readonly ROOT_CONTEXT: Context;
  readonly SpanKind: { readonly PRODUCER: number; readonly CONSUMER: number; readonly CLIENT: number };
  readonly SpanStatusCode: { readonly ERROR: number };
}

/** Hears when a request goes to a model, which a replayed one does not. The function that it returns hears of the end. */
export type CallWatcher = (
  model: string,
  format?: string,
  url?: string,
) => (usage: CallUsage | undefined, error?: unknown, answeredBy?: string) => void;

/** Throws BAD_OPTION unless `api` looks like the module `@opentelemetry/api`. */
export function checkOpenTelemetry(api: OpenTelemetryApi | undefined): void {
  if (api !== undefined && (typeof api?.trace?.getTracer !== 'function' || !api.context || !api.SpanKind))
    throw new FlowbusError(
      'BAD_OPTION',
      "openTelemetry must be the whole module, not a tracer: import * as api from '@opentelemetry/api'.",
    );
}
