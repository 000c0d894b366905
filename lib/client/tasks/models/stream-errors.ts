/** Providers report some refusals inside a response with the status 200. This finds the refusal that such an error stands for. */
import type { Json } from './json.js';

/** By the codes and types of OpenAI, Azure, Anthropic and Bedrock. The others give the status as a number. */
const STATUSES: readonly (readonly [RegExp, number])[] = [
  [/^(rate_limit|too_many_requests|insufficient_quota|no_capacity|throttling)/, 429],
  [/^overloaded_error/, 529],
  [/^(server_is_overloaded|slow_down|service_unavailable|serviceUnavailable)/, 503],
  [/^(server_error|api_error|internal_server_error|internalServer|modelStreamError)/, 500],
  [/timeout/i, 504],
  [/^authentication_error/, 401],
  [/^billing_error/, 402],
  [/^permission_error/, 403],
  [/^not_found_error/, 404],
  [/^(invalid_|context_length|request_too_large|validation)|image|policy/, 400],
];
/** An event has no `Retry-After`, so its message states the wait. */
const WAIT = /(?:try again in|retry after|retry in) (?:(\d+)m)?(\d+(?:\.\d+)?) ?(ms|s)/i;

/** Null if the error names no known cause. */
export function refusalOf(error: Json): Response | null {
  const status = [error?.code, error?.status_code, error?.type].map(statusOf).find(Boolean);
  if (!status) return null;
  const headers = new Headers({ 'content-type': 'application/json' });
  const [, minutes = 0, amount, unit] = WAIT.exec(String(error.message)) ?? [];
  if (amount) headers.set('retry-after-ms', `${+minutes * 60_000 + +amount * (unit === 'ms' ? 1 : 1000)}`);
  return new Response(JSON.stringify({ type: 'error', error }), { status, headers });
}

function statusOf(code: unknown): number | undefined {
  const name = String(code);
  return /^[45]\d\d$/.test(name) ? Number(name) : STATUSES.find(([form]) => form.test(name))?.[1];
}
