/** The option `signal` of a request. */
import { FlowbusError } from '../errors.js';
import { badOption } from './checks.js';

/** Each signal gets one listener for all its requests, because Node warns about more than ten. */
const waiting = new WeakMap<AbortSignal, Set<() => void>>();

/** Throws BAD_OPTION, or ABORTED if the signal has fired already. */
export function checkSignal(signal: AbortSignal): void {
  if (typeof signal?.aborted !== 'boolean' || typeof signal.addEventListener !== 'function')
    throw badOption('signal', signal, 'an AbortSignal');
  if (signal.aborted) throw abortedBy(signal);
}

export function abortedBy({ reason }: AbortSignal): FlowbusError {
  return new FlowbusError('ABORTED', 'The request was aborted by its signal.', { cause: reason });
}

/** Calls `callback` when the signal fires. Returns a function that ends the wait. */
export function onAbort(signal: AbortSignal, callback: () => void): () => void {
  const callbacks = waiting.get(signal) ?? new Set();
  waiting.set(signal, callbacks);
  if (callbacks.size === 0) signal.addEventListener('abort', runCallbacks);
  callbacks.add(callback);
  return () => {
    if (callbacks.delete(callback) && callbacks.size === 0) signal.removeEventListener('abort', runCallbacks);
  };
}

function runCallbacks(this: AbortSignal): void {
  for (const callback of waiting.get(this) ?? []) callback();
}

/** Settles like `work`, or rejects with ABORTED when the signal fires first. */
export function unlessAborted<T>(work: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  if (signal === undefined) return work;
  return new Promise((resolve, reject) => {
    const abort = (): void => reject(abortedBy(signal));
    work.then(resolve, reject).finally(onAbort(signal, abort));
    if (signal.aborted) abort();
  });
}

/** Aborts `controller` when one of the signals fires, until the returned function is called. */
export function link(controller: AbortController, signals: readonly (AbortSignal | undefined)[]): () => void {
  const ends = signals.map((signal) => {
    if (signal?.aborted) controller.abort(signal.reason);
    return signal && onAbort(signal, () => controller.abort(signal.reason));
  });
  return () => {
    for (const end of ends) end?.();
  };
}
