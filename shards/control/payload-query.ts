/** The queries about large payloads, and their answers. Parts travel as base64. */
import type { InParts, PayloadInfo } from '../../lib/wire/stand-in.js';

/** Who may read a payload, if it has the secret. Without a topic the secret is enough. */
export interface Readers {
  readonly topic: string | null;
  /** Its sender, or the asker of its task. */
  readonly owner: string;
}

export interface Part<Data = Uint8Array> {
  readonly info: PayloadInfo;
  readonly readers: Readers;
  readonly data: Data;
}

/** Reads in a mailbox, or in the pool of a shard. */
export type PartQuery = { op: 'part'; secret: string; offset: number; length: number } & (
  | { mailbox: string }
  | { shard: number }
);

/** Makes a mailbox fetch a payload from a pool, and keep it. A replayed dead letter has a `source` in place of `from`. */
export type KeepQuery = {
  op: 'keep';
  mailbox: string;
  standIn: InParts;
  from: string | null;
  source?: string;
};

export type PayloadQuery =
  | PartQuery
  | KeepQuery
  | { op: 'has-read'; shard: number; secret: string; reader: string }
  /** Asks for the live subscribers of a topic that read large payloads. */
  | { op: 'subscribers'; topic: string };

export type PayloadReply =
  | { op: 'part'; part: Part<string> }
  | { op: 'subscribers'; names: readonly string[] }
  | { op: 'passed' };

export function isForPayloads(query: { op: string }): query is PayloadQuery {
  return query.op === 'part' || query.op === 'keep' || query.op === 'has-read' || query.op === 'subscribers';
}

/** Stands for subscribers that cannot say when they have read a payload. It then stays for its whole time. */
export const UNKNOWN_READER = '';
/** More names might not fit into an answer. */
const MAX_NAMES = 500;

export function subscribersReply(names: readonly string[]): PayloadReply {
  return { op: 'subscribers', names: names.length > MAX_NAMES ? [UNKNOWN_READER] : names };
}
