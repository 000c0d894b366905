/** A broker or a node of an older release would drop these options without a word. Browsers load this file. */
import { FlowbusError } from '../errors.js';

/** The first protocol number that has them all. */
export const NEWER_CALLS_PROTOCOL = 2;

/** The refusal of a call that `who`, whose protocol is below that number, cannot carry out. Null if it can. */
export function refusalOfOlder(who: string, call: object): FlowbusError | null {
  const { failedSteps, inspect } = call as { failedSteps?: boolean; inspect?: boolean };
  if (!failedSteps && !inspect) return null;
  const what = inspect ? 'check replays' : 'retry failed steps';
  return new FlowbusError('BROKER_TOO_OLD', `${who} cannot ${what}. Upgrade it to 0.5.0 first.`);
}
