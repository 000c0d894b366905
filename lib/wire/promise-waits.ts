/** The checkpoints that begin and end a task's wait for a promise. Browsers load this file. */
import { AWAITED, RESOLVED, TIMED_OUT } from './checkpoint-names.js';

/** Bytes. */
const MAX_LABEL = 88;

/** The value of a checkpoint `AWAITED`. It is never encrypted, because the home reads it. */
export interface Awaited {
  readonly name: string;
  /** When the wait times out, by the broker's clock. */
  readonly until: number | null;
}

const PREFIXES = [AWAITED, RESOLVED, TIMED_OUT] as const;

/** Splits the name of a promise's checkpoint. The three checkpoints of one wait have the same `id`. */
export function promiseEventOf(checkpoint: string): { prefix: (typeof PREFIXES)[number]; id: string } | null {
  const prefix = PREFIXES.find((one) => checkpoint.startsWith(one));
  return prefix === undefined ? null : { prefix, id: checkpoint.slice(prefix.length) };
}

/** Stands for the name of a promise in the names of checkpoints, which are shorter. */
export function labelOfPromise(name: string): string {
  const { read } = new TextEncoder().encodeInto(name, new Uint8Array(MAX_LABEL));
  return read === name.length ? name : `${name.slice(0, read)}…`;
}

/** The label in the name of a promise's checkpoint. An `id` is the label, a space, and what tells the wait from others. */
export function labelIn(checkpoint: string): string {
  return checkpoint.replace(/^\S* | \S*$/g, '');
}
