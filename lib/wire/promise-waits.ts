/** The checkpoints that begin and end a task's wait for a promise. Browsers load this file. */
import { AWAITED, RESOLVED, TIMED_OUT } from './checkpoint-names.js';

/** Bytes. */
const MAX_SHORT_NAME = 88;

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
export function shortNameOf(promise: string): string {
  const { read } = new TextEncoder().encodeInto(promise, new Uint8Array(MAX_SHORT_NAME));
  return read === promise.length ? promise : `${promise.slice(0, read)}…`;
}

/** A checkpoint's name has a prefix, the promise's short name, and a word that tells the wait from others. */
export function shortNameIn(checkpoint: string): string {
  return checkpoint.replace(/^\S* | \S*$/g, '');
}
