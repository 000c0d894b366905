/**
 * The protocol number says what a broker, a node or a client can read. Each number includes all lower ones, so a new
 * frame, field or record raises it, and goes only to a side that has announced it. "The protocol number" in
 * docs/implementers/protocol.md lists what each has added. Browsers load this file.
 */
export const PROTOCOL = 3;

/** From this number on, a node reads the message `hurry`. */
export const HURRY_PROTOCOL = 3;

/** From this number on, a broker sums usage, and a node answers the queries for that. */
export const USAGE_PROTOCOL = 3;

/** From this number on, a node keeps forks. */
export const FORK_PROTOCOL = 3;

/** From this number on, a broker keeps tasks on the hosts of sticky workers. */
export const STICKY_PROTOCOL = 3;

/** From this number on, a node keeps shared state. */
export const STATE_PROTOCOL = 3;

/** The number of release 0.5.0. Earlier releases send none. */
export const OLDEST_PROTOCOL = 2;

/** The refusal of a broker, a node or an SDK below OLDEST_PROTOCOL. */
export function tooOld(who: string): string {
  return `${who} runs a release before 0.5.0. Upgrade it to 0.5.0 first.`;
}
