/**
 * Dead letters are messages taken out of delivery. Shards, the APIs and the command line share these types.
 */
import type { JsonContent } from './wire/json.js';

/** `timeout`: the lease ended, or the consumer fell silent. `left`: the consumer crashed. */
export type Outcome = 'nack' | 'timeout' | 'left';

/** One attempt that failed. */
export interface Attempt {
  /** When it failed, milliseconds since the Unix epoch. */
  at: number;
  /** The consumer's agentId. */
  consumer: string;
  outcome: Outcome;
  /** The reason in the nack, or ''. */
  reason: string;
  /**
   * The consumer had just failed another message too, perhaps in an outage. This failure then proves little.
   */
  ailing?: true;
  /** The nack said when to try again. Its consumer expects the message to succeed then. */
  putOff?: true;
  /**
   * Set for a crash: the number of other messages that the consumer had from this mailbox. 0: it had only
   * jobs of other mailboxes. Absent: the message was alone.
   */
  others?: number;
  /** Milliseconds before the next attempt. Absent: the retry was immediate, or there was none. */
  wait?: number;
}

/**
 * Why a message became a dead letter. `rejected`: its consumer asked for no retry. `crash`: two processes of
 * a shard died while handling it. `too-large`: the broker restarted with a smaller `maxPayload`.
 */
export type Cause = 'attempts' | 'consumers' | 'rejected' | 'expired' | 'checksum' | 'crash' | 'too-large';

/** The span from a message's arrival in a mailbox to its death. A replayed message has several lives. */
export interface Life {
  storedAt: number;
  diedAt: number;
  cause: Cause;
  /** How many attempts failed; `attempts` are the last of them. */
  failures: number;
  attempts: readonly Attempt[];
}

export const LETTER_KINDS = [
  'network-timeout',
  'agent-unavailable',
  'message-corruption',
  'circuit-breaker',
  'poison-message',
  'unknown-error',
] as const;
export type LetterKind = (typeof LETTER_KINDS)[number];

/**
 * The kind of dead letter that a message becomes:
 *
 *   message-corruption  its checksum was wrong
 *   poison-message      several consumers nacked it or crashed with it alone, one rejected it, or it crashed shards
 *   circuit-breaker     it expired while the breaker of every consumer was open
 *   agent-unavailable   it expired before any attempt, or its last consumer left and did not come back
 *   network-timeout     the last attempt exceeded the lease, or its consumer stopped answering heartbeats
 *   unknown-error       the last attempt was nacked, or the message exceeds the current `maxPayload`
 */
export function kindOf(cause: Cause, attempts: readonly Attempt[] | null, breakersOpen: boolean): LetterKind {
  if (cause === 'checksum') return 'message-corruption';
  if (cause === 'consumers' || cause === 'rejected' || cause === 'crash') return 'poison-message';
  if (cause === 'too-large') return 'unknown-error';
  if (cause === 'expired' && breakersOpen) return 'circuit-breaker';
  switch (attempts?.at(-1)?.outcome) {
    case 'timeout':
      return 'network-timeout';
    case 'nack':
      return 'unknown-error';
    default:
      return 'agent-unavailable';
  }
}

/** Advice for the operator on what to do about a dead letter. */
export function adviceOn({ kind, cause }: { readonly kind: LetterKind; readonly cause: Cause }): string {
  switch (kind) {
    case 'network-timeout':
      return 'Its last consumer took longer than the lease, or fell silent. Set a longer lease for such work, or fix the consumer if it hangs. Then replay it.';
    case 'agent-unavailable':
      return cause === 'expired'
        ? 'No consumer finished it in time. Start more consumers, or let messages wait longer (ttl, mailboxAge). Then replay it.'
        : 'Its last consumer ended, or lost its connection for longer than the resumeWindow. Read the log of that consumer, then replay it.';
    case 'poison-message':
      if (cause === 'rejected')
        return 'Its consumer said that no attempt will succeed. Read the reason, and publish a corrected message.';
      if (cause === 'crash')
        return 'The broker crashed twice while handling it. Do not replay it. Report it with its payload as a bug in flowbus.';
      return 'Different consumers failed at it alone. Look at its payload, and fix the consumers before you replay it.';
    case 'message-corruption':
      return 'It was damaged on its way or on the disk, and cannot be replayed. Publish it again, and test the memory and disk of the machine.';
    case 'circuit-breaker':
      return 'All its consumers were failing at other messages too. Fix the service that they depend on, such as a database. Then replay it.';
    case 'unknown-error':
      return cause === 'too-large'
        ? 'The broker has a smaller maxPayload than when it was stored. Raise maxPayload again, then replay it.'
        : 'Its consumers refused it. Read their reasons, and fix the consumers. Then replay it.';
  }
}

/** A dead letter as a list shows it. Times are milliseconds since the Unix epoch. */
export interface LetterSummary {
  /** `<shard>-<number>`; in a cluster `<shard>-<number>@<node>`, which means the same on every node. */
  readonly id: string;
  readonly kind: LetterKind;
  readonly cause: Cause;
  /** The mailbox's name: `agent:<agentId>`, `group:<group>:<pattern>` or `capability:<capability>`. */
  readonly mailbox: string;
  readonly topic: string;
  readonly from: string;
  readonly storedAt: number;
  readonly diedAt: number;
  /** The number of failed attempts, and the reason in the last nack ('' if there was none). */
  readonly failures: number;
  readonly reason: string;
  /** Bytes of its frame. For a large or packed message, the bytes of its real payload. */
  readonly size: number;
  /** The client may not read the topic. The payload, headers, key, message id and all reasons are left empty. */
  readonly hidden?: true;
}

/** A dead letter with its payload and history. */
export interface LetterDetail extends LetterSummary {
  readonly priority: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly messageId: string | null;
  readonly key: string | null;
  /** The payload as in the JSON protocol. `encoding` is base64 when it is neither text nor JSON. */
  readonly data: unknown;
  readonly encoding?: 'base64';
  /** Where to fetch a payload in parts, within half a minute. `data` is then only a notice, as with `error`. */
  readonly payload?: JsonContent['payload'];
  /** Why the payload cannot be shown. */
  readonly error?: JsonContent['error'] | 'PAYLOAD_GONE';
  /** The stack of the error in the last nack, if its consumer sent one. */
  readonly stack?: string;
  /** The latest attempts, oldest first. */
  readonly attempts: readonly Attempt[];
  /** Its lives before each replay, oldest first. */
  readonly lives: readonly Life[];
}

/** All conditions must hold. A null condition matches everything. */
export interface LetterFilter {
  readonly mailbox: string | null;
  readonly kind: LetterKind | null;
  /** A pattern for its topic. */
  readonly pattern: string | null;
  /** The earliest time of death (ms since the epoch). */
  readonly since: number | null;
}

export interface LetterPage {
  /** Newest first. */
  readonly letters: readonly LetterSummary[];
  /** The cursor for the next page. Null on the last page. */
  readonly cursor: string | null;
  /**
   * The shards and nodes that did not answer, whose letters are missing here. An entry is `<shard>`, in a
   * cluster `<shard>@<node>`, or `<node>` for a whole node. `*` means all other nodes: the mesh engine did
   * not list them.
   */
  readonly missing: readonly string[];
}

/** The result of a bulk replay or purge. */
export interface LetterCount {
  /** Dead letters that were replayed, or purged. */
  readonly done: number;
  /** Some of those that could not be replayed, and why. */
  readonly refused: readonly { readonly id: string; readonly code: string }[];
  /** The cursor for the next call, or null at the end. Letters that die meanwhile are not replayed again. */
  readonly cursor: string | null;
  /** As in a page. */
  readonly missing: readonly string[];
}

/** One letter by id, or all letters after `cursor` that match a filter. */
export type LetterChoice =
  { readonly id: string } | { readonly filter: LetterFilter; readonly cursor: string | null };
