/**
 * Fails a task whose handler calls an LLM with the global `fetch`, where a replay would pay again or a budget would not
 * hold. Agent frameworks do so if their model is a plain string. Node.js announces each request, so nothing is patched.
 * lib/python/flowbus/_tasks/models/bypasses.py has the same rules, and test/support/bypasses.json has the cases of
 * both.
 */
import { FlowbusError } from '../../../errors.js';
import type { Attempt, WorkParts } from '../attempt.js';
import { Spending } from './spending.js';

/** A request, as the diagnostics channel of `fetch` announces it. */
export interface Announced {
  readonly method: string;
  readonly origin: string;
  readonly path: string;
  /** Names and values in turn. */
  readonly headers: readonly unknown[];
  body: unknown;
}

/** One run of a handler. The handler's timers and sockets keep it, so it must not keep the attempt. */
interface Watch {
  readonly attempt: WeakRef<Attempt>;
  readonly parts: WorkParts;
  refusal?: FlowbusError;
}

/** A mistake would fail a sound task, so these are only the paths that no other kind of API has. */
const LLM_PATH =
  /\/(chat\/completions|(v\d\w*|openai)\/(completions|responses|embeddings)|(language|embedding)-model|model\/.+\/(invoke|converse)[\w-]*)$|:(streamG|g)enerateContent$/;
const ANTHROPIC_PATH = /\/messages$/;
const FRAMEWORK = /^Agents\/|(^| )ai(-sdk)?[/-]/;

const hooks = globalThis.process?.getBuiltinModule?.('node:async_hooks');
const watches = hooks && new hooks.AsyncLocalStorage<Watch | undefined>();
let isListening = false;

/** Runs the handler. Only a durable one, and one under a budget, can lose by a bypass. */
export function watchForBypasses<T>(attempt: Attempt, parts: WorkParts, handler: () => T): T {
  if (watches === undefined || (attempt.durable === null && attempt.record?.budget === undefined))
    return unwatched(handler);
  if (!isListening)
    process.getBuiltinModule('node:diagnostics_channel').subscribe('undici:request:create', onRequest);
  isListening = true;
  return watches.run({ attempt: new WeakRef(attempt), parts }, handler);
}

/** For the requests of `task.fetch`, and for a handler that has begun in the context of another. */
export function unwatched<T>(call: () => T): T {
  return watches?.getStore() === undefined ? call() : watches.run(undefined, call);
}

/** Null if the request calls no LLM. */
export function callerOf({ method, path, headers }: Announced): 'framework' | 'client' | null {
  if (method !== 'POST') return null;
  const header = (name: string): unknown =>
    headers.find((_, at) => at % 2 === 1 && String(headers[at - 1]).toLowerCase() === name);
  const [bare] = path.split('?');
  const isOfFramework = FRAMEWORK.test(String(header('user-agent')));
  const isCall =
    LLM_PATH.test(bare) ||
    (isOfFramework && bare.endsWith('/responses')) ||
    (ANTHROPIC_PATH.test(bare) && header('anthropic-version') !== undefined);
  if (!isCall) return null;
  return isOfFramework ? 'framework' : 'client';
}

function onRequest(message: unknown): void {
  const watch = watches.getStore();
  const { request } = message as { request: Announced };
  const caller = watch && callerOf(request);
  if (!watch || !caller) return;
  const attempt = watch.attempt.deref();
  if (attempt?.isRunning) judge(watch, attempt, caller, new URL(request.origin).host);
  // The client may try again, and the handler may go on. A body that fails ends the request before any byte is sent.
  const { refusal } = watch;
  if (refusal) request.body = { [Symbol.asyncIterator]: () => ({ next: () => Promise.reject(refusal) }) };
}

function judge(watch: Watch, attempt: Attempt, caller: 'framework' | 'client', host: string): void {
  const refuse = (harm: string, otherwise: string): void => {
    watch.refusal = new FlowbusError(
      'FETCH_BYPASSED',
      `The handler calls an LLM at ${host} without task.fetch, so ${harm}. Pass task.fetch to the LLM client. In the AI SDK and OpenAI Agents, make the model from that client, and not from a string. Or else ${otherwise}.`,
    );
    attempt.finish({ ...attempt.failure('error', watch.refusal), final: true }, watch.refusal);
  };
  const scopes = attempt.durable?.scopes;
  const isInStep = scopes !== undefined && (scopes.around.length > 0 || scopes.isLeftBehind);
  const { budget, parent } = attempt.record!;
  // In a step, the global `fetch` is the choice of the handler, unless a framework has made that choice.
  const mayEscape =
    budget !== undefined && !attempt.hasCheckedBudget && (!isInStep || caller === 'framework');
  const escapes = (): void =>
    refuse('its budget would not hold', 'call task.checkBudget() before it, and task.addUsage() after it');
  if (scopes && !isInStep) refuse('each replay would pay again', 'make the call inside task.step()');
  else if (mayEscape && (budget.tokens ?? budget.name) !== undefined) escapes();
  // Only the broker knows whether a task above limits tokens, or only subtasks.
  else if (mayEscape && parent !== null)
    void new Spending(attempt, watch.parts)
      .hasTokenLimit()
      .then((has) => has && attempt.isRunning && escapes());
}
