/** All calls that a client can send in the frame `task`. Browsers load this file, so it must not import from Node. */

import { askCallFrom, eventCallFrom, readCallFrom } from './calls/rules.js';
import type { TaskCall } from './calls/tasks.js';
import { MAX_AGENT_ID } from './control.js';
import type { Fields } from './fields.js';
import { isService, SERVICE_NAMES, SERVICE_PARSERS, type ServiceCall } from './service.js';
import type { Body, ListCall, Parent, PiecesCall, UnfollowCall } from './task.js';
import { listCallFrom, parentFrom, piecesCallFrom } from './task-parser.js';

/** In whose name a call acts. Only the client's own shard reads these fields. */
export interface OnBehalf {
  /** The owner whose tasks and schedules the call concerns, in place of the agent's own. */
  readonly as?: string | undefined;
  /** For a list or a read: the caller's attempt at a task, whose earlier turns the call concerns. */
  readonly turnOf?: Parent | undefined;
  /** For a list or a read: the caller acts as an admin, and gets the values of checkpoints. */
  readonly inspect?: true | undefined;
}

export type ClientCall = (TaskCall | ListCall | PiecesCall | UnfollowCall | ServiceCall) & OnBehalf;

const CALLS = ['ask', 'read', 'step', 'list', 'pieces', 'unfollow', ...SERVICE_NAMES] as const;

/**
 * Checks a call. Each door has its own way to carry a payload, so it passes `body` apart. The result has only the
 * fields that its kind of call uses. Like all parsers, it throws the error code of `f`.
 */
export function callFrom(f: Fields, body?: Body): ClientCall {
  return withBehalf(bareCallFrom(f, body), f);
}

/** Adds the fields of `OnBehalf` to a checked call. */
export function withBehalf(call: ClientCall, f: Fields): ClientCall {
  const as = f.textOrNull('as', 1, MAX_AGENT_ID) ?? undefined;
  const turnOf = parentFrom(f, 'turnOf');
  const isRead = call.call === 'list' || call.call === 'read';
  if (f.booleanOrNull('inspect')) {
    if (!isRead || as !== undefined || (turnOf !== undefined && call.call === 'read'))
      f.refuse('inspect', 'absent, except in a list without "as", or a read without "as" and "turnOf"');
    return Object.assign(call, { inspect: true } as const, turnOf && { turnOf });
  }
  if (as === undefined && turnOf === undefined) return call;
  if (turnOf !== undefined && (as !== undefined || !isRead))
    f.refuse('turnOf', 'absent, except in a list or a read without "as"');
  return Object.assign(call, { as, turnOf });
}

function bareCallFrom(f: Fields, body?: Body): ClientCall {
  const call = f.oneOf('call', CALLS);
  if (call === 'ask') return askCallFrom(f, body);
  if (call === 'step') return eventCallFrom(f, body);
  if (call === 'read') return readCallFrom(f);
  if (call === 'pieces') return piecesCallFrom(f, body);
  if (isService(call)) return SERVICE_PARSERS[call](f, body);
  return call === 'list' ? listCallFrom(f) : { call };
}
