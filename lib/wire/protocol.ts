/**
 * The protocol number says what a broker, a node or a client can read. Each number includes all lower ones, so a new
 * frame, field or record raises it, and goes only to a side that has announced it. "The protocol number" in
 * docs/implementers/protocol.md lists what each has added. Browsers load this file.
 */
import { FlowbusError } from '../errors.js';

export const PROTOCOL = 3;

/** From this number on, a node reads the message `hurry`. */
export const HURRY_PROTOCOL = 3;

/** From this number on, a broker sums usage, and a node answers the queries for that. */
export const USAGE_PROTOCOL = 3;

/** A `Feature` needs this number on all nodes. An earlier node would drop its data at a takeover, or leave it out. */
export const FEATURE_PROTOCOL = 3;

export type Feature = 'sticky workers' | 'forks' | 'shared state' | 'sums of usage';

/** `who` is a node, or the broker of an SDK. */
export function lacksFeature(who: string, feature: Feature): FlowbusError {
  return new FlowbusError(
    'BROKER_TOO_OLD',
    `All nodes need release 0.6.0 for ${feature}. Upgrade ${who} first.`,
  );
}

/** The number of release 0.5.0. Earlier releases send none. */
export const OLDEST_PROTOCOL = 2;

/** The refusal of a broker, a node or an SDK below OLDEST_PROTOCOL. */
export function tooOld(who: string): string {
  return `${who} runs a release before 0.5.0. Upgrade it to 0.5.0 first.`;
}
