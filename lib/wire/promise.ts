/** The call that gives a promise its value. "Promises" in docs/implementers/protocol.md has the rules. Browsers load this file. */
import { count, flag, readerOf, required, text, type Values } from './calls/kinds.js';
import { DIGEST } from './calls/tasks.js';
import type { Fields } from './fields.js';
import { type Body, MAX_SLEEP, MAX_TENANT } from './task.js';
import { nameFrom, targetFrom } from './task-parser.js';

const DEFAULT_TTL = 7 * 86_400_000;
/** Bytes. */
const MAX_NAME = 512;

export function promiseNameFrom(f: Fields): string {
  return nameFrom(f, 'name', MAX_NAME);
}

/** `ResolveOptions` explains each to users. */
export const RESOLVE_OPTIONS = {
  tenant: text((f, name) => nameFrom(f, name, MAX_TENANT)),
  allTenants: flag,
  ttl: required(count(1, MAX_SLEEP), DEFAULT_TTL),
  waitForWorker: flag,
};

const RESOLVE = {
  to: required(text(targetFrom)),
  name: required(text(promiseNameFrom)),
  /** A repeat with the token of the stored value is no duplicate. */
  token: text(nameFrom),
  /** For an encrypted value. */
  digest: DIGEST,
  ...RESOLVE_OPTIONS,
};
const readResolve = readerOf(RESOLVE);

export interface ResolveCall extends Values<typeof RESOLVE> {
  readonly call: 'resolve';
  readonly body: Body;
}

export function resolveCallFrom(f: Fields, body?: Body): ResolveCall {
  const call = readResolve(f, { call: 'resolve', body: body ?? f.refuse('data', 'given') }) as ResolveCall;
  if (call.allTenants && call.tenant !== undefined) f.refuse('allTenants', 'absent with a tenant');
  return call;
}

/** The outcome of `resolve`. */
export interface Resolution {
  /** An earlier call has given the promise the same value. */
  readonly duplicate: boolean;
  /** When the stored value expires, in milliseconds since the Unix epoch. */
  readonly expiresAt: number;
}
