/** A broker or a node of an older release would drop these options without a word. Browsers load this file. */
import { FlowbusError } from '../errors.js';

/** The first protocol number that has them all. */
export const NEWER_CALLS_PROTOCOL = 2;

/** The refusal of a call that `who`, whose protocol is below that number, cannot carry out. Null if it can. */
export function refusalOfOlder(who: string, call: object): FlowbusError | null {
  if (!('failedSteps' in call && call.failedSteps)) return null;
  return new FlowbusError('BROKER_TOO_OLD', `${who} cannot retry failed steps. Upgrade it to 0.5.0 first.`);
}
