/** Tells which failures of a turn are not the task's fault. Each program has its own way to report them. */
import { RequestError } from '@agentclientprotocol/sdk';

/** Gemini CLI passes on its model's HTTP status. Both adapters send -32003 for a plan that is used up. */
const LIMIT_CODES = [429, -32003];
const LOGIN_CODES = [401, RequestError.authRequired().code];
/** Claude Code's adapter sends an internal error, with one of these in `data.errorKind`. */
const LIMIT_KINDS = ['rate_limit', 'overloaded', 'billing_error'];
const LOGIN_KINDS = [
  'authentication_failed',
  'oauth_org_not_allowed',
  'account_on_hold',
  'verification_required',
  'cloud_credential_error',
];
/** Codex's adapter gives only words. */
const LIMIT_WORDS = /\b429 Too Many|\bstatus:? 429\b|\brate.limit|\bat capacity\b/i;

/** A failure that the program has told as text, in a turn that seemed to end well. */
export class ModelFailure extends Error {}

/** A `limit` passes with time, and a `login` needs a person. */
export function obstacleIn(error: unknown): 'limit' | 'login' | undefined {
  if (error instanceof ModelFailure) return LIMIT_WORDS.test(error.message) ? 'limit' : undefined;
  if (!(error instanceof RequestError)) return undefined;
  const kind = (error.data as { errorKind?: string } | null | undefined)?.errorKind ?? '';
  if (LIMIT_CODES.includes(error.code) || LIMIT_KINDS.includes(kind)) return 'limit';
  return LOGIN_CODES.includes(error.code) || LOGIN_KINDS.includes(kind) ? 'login' : undefined;
}
