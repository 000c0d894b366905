/** Requests to the broker that served the page. */

import { asWritten } from '../../../lib/wire/json-text.js';
import type { Whoami } from '../../../shards/serving/connections/http/whoami.js';
import { type Lapse, NO_ANSWER } from './old-data.js';

const TOKEN_KEY = 'flowbus-token';
/** Milliseconds. The broker gives up on silent nodes much earlier. */
const TIMEOUT = 15_000;
const UNAUTHORIZED = 401;
const TIMED_OUT = 408;
/** These statuses say that the broker cannot answer now. All others are its answer. */
const PASSING: readonly number[] = [429, 500, 502, 503, 504];
/** A proxy may serve the page under a path, with or without a final slash. */
const API = `${location.origin}${location.pathname.replace(/\/?$/, '/')}v1/`;

/** Empty values are left out, and a list repeats its parameter. */
export type Parameters = Readonly<Record<string, string | number | null | readonly string[]>>;

export class ApiError extends Error {
  readonly status: number;
  readonly code: string | undefined;

  constructor(status: number, message: string, code?: string) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

export const isUnauthorized = (error: unknown): boolean =>
  error instanceof ApiError && error.status === UNAUTHORIZED;

/** Undefined if `error` is the broker's answer, such as that a task does not exist. */
export function lapseOf(error: Error, since: number | undefined): Lapse | undefined {
  if (!(error instanceof ApiError)) return { reason: error.message, since, isTotal: false };
  // An error without a code comes from the network, or from a proxy.
  if (error.code === undefined) return { reason: error.message, since, isTotal: error.status !== TIMED_OUT };
  return PASSING.includes(error.status) ? { reason: error.message, since, isTotal: false } : undefined;
}

/** Throws the failure of a connection as an ApiError. */
function throwUnanswered({ name }: Error): never {
  throw name === 'TimeoutError'
    ? new ApiError(TIMED_OUT, `The broker has not answered within ${TIMEOUT / 1000} s.`)
    : new ApiError(0, NO_ANSWER);
}

/** Session storage belongs to one tab, and survives a reload. */
export const token = {
  get: (): string | null => sessionStorage.getItem(TOKEN_KEY),
  set: (value: string): void => sessionStorage.setItem(TOKEN_KEY, value),
  forget: (): void => sessionStorage.removeItem(TOKEN_KEY),
};

/** The broker's clock minus the browser's, to about a second. */
let clockOffset = 0;

/** Compare the broker's times with this, because the browser's own clock may be wrong. */
export const brokerTime = (): number => Date.now() + clockOffset;

export function queryOf(parameters: Parameters): string {
  const given = Object.entries(parameters)
    .flatMap(([name, values]) => [values].flat().map((value) => [name, value] as const))
    .filter(([, value]) => value !== null && value !== '');
  return given.length === 0
    ? ''
    : `?${new URLSearchParams(given.map(([name, value]) => [name, `${value}`]))}`;
}

const asksForToken = ({ headers }: Response): boolean => headers.get('WWW-Authenticate') === 'Bearer';

/** Leaves `Authorization` to the browser, because a proxy may need a password there. */
function fetchWithToken(url: string, init: RequestInit): Promise<Response> {
  return fetch(url, { ...init, headers: { ...init.headers, 'Flowbus-Token': token.get() ?? '' } });
}

/** Resolves with a successful response. */
export async function open(path: string, parameters: Parameters, init: RequestInit): Promise<Response> {
  const response = await fetchWithToken(`${API}${path}${queryOf(parameters)}`, init).catch(throwUnanswered);
  // The header counts whole seconds, so it is half a second behind on average.
  clockOffset = Date.parse(response.headers.get('Date') ?? '') + 500 - Date.now() || 0;
  if (response.ok) return response;
  // An error from a proxy is not JSON.
  const { code, message } = await response.json().catch(() => ({}));
  throw new ApiError(
    asksForToken(response) ? UNAUTHORIZED : response.status,
    code ? `${message} (${code})` : `${NO_ANSWER} A proxy gives status ${response.status}.`,
    code,
  );
}

async function readText(path: string, parameters: Parameters, init: RequestInit): Promise<string> {
  const signal = AbortSignal.any([AbortSignal.timeout(TIMEOUT), ...(init.signal ? [init.signal] : [])]);
  return (await open(path, parameters, { ...init, signal })).text().catch(throwUnanswered);
}

export async function ask<T>(path: string, parameters: Parameters = {}, init: RequestInit = {}): Promise<T> {
  return JSON.parse(await readText(path, parameters, init));
}

/** Loads a large payload. The caller must have checked its size. */
export async function download(address: string, signal: AbortSignal): Promise<Uint8Array> {
  const response = await open(`payloads/${encodeURIComponent(address)}`, {}, { signal });
  return new Uint8Array(await response.arrayBuffer());
}

/** For an answer with a user's payload. `source` is the answer's text. */
export async function askExactly<T>(
  path: string,
  parameters: Parameters,
  init: RequestInit,
): Promise<T & { source: string }> {
  const source = await readText(path, parameters, init);
  return { ...JSON.parse(source, asWritten), source };
}

export const whoami = (signal: AbortSignal): Promise<Whoami> => ask('whoami', {}, { signal });
