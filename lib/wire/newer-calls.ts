/** A broker or a node of an older release would drop some fields without a word. Browsers load this file. */
import { FlowbusError } from '../errors.js';
import { newerIn } from './calls/kinds.js';
import { SUBMISSION, TABLES } from './calls/tasks.js';
import { AWAITED } from './checkpoint-names.js';

/** The first protocol number that has all these fields and calls. */
export const NEWER_CALLS_PROTOCOL = 2;

interface AnyCall {
  readonly call: string;
  readonly checkpoint?: { readonly name: string } | undefined;
  readonly inspect?: boolean | undefined;
  readonly turns?: boolean | undefined;
}

/** Completes the sentence "Node a cannot", if the call needs more than 0.4.0 has. */
export function newerPartOf(call: AnyCall): string | undefined {
  if (call.call === 'budget') return 'share a budget';
  if (call.call === 'schedule') return newerIn(SUBMISSION, call);
  if (call.call === 'schedules' && 'tenant' in call && call.tenant) return 'list schedules by tenant';
  const checkpoint = call.checkpoint?.name;
  if (call.call === 'resolve' || checkpoint?.startsWith(AWAITED)) return 'keep promises';
  return Object.hasOwn(TABLES, call.call)
    ? newerIn(TABLES[call.call as keyof typeof TABLES], call)
    : undefined;
}

export function tooOldTo(who: string, what: string): FlowbusError {
  return new FlowbusError('BROKER_TOO_OLD', `${who} cannot ${what}. Upgrade it to 0.5.0 first.`);
}

/** The refusal of a call that `who`, whose protocol is below `NEWER_CALLS_PROTOCOL`, cannot carry out. Null if it can. */
export function refusalOfOlder(who: string, call: AnyCall): FlowbusError | null {
  // These two need only a newer door, whatever the other nodes run.
  const what = call.inspect ? 'check replays' : call.turns ? 'list turns' : newerPartOf(call);
  return what === undefined ? null : tooOldTo(who, what);
}
