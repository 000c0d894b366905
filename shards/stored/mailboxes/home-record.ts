/** The JSON record that describes a mailbox in the journal, and the options in it. */

import { mailboxName } from '../../../lib/mailbox.js';
import { AGENT_PREFIX, CAPABILITY_PREFIX } from '../../../lib/topics/topic.js';
import type { BreakerSettings } from '../../../lib/wire/control.js';
import { type ClockChange, isClockChange } from '../../base/runtime/wall-clock.js';
import type { ConsumeSpec, HomeRecord, MailboxSettings } from '../../live/control/consume-spec.js';
import type { MailboxKind } from '../../live/control/mailbox-notice.js';

const GROUP = 'group:';

/** Events that a mailbox record reports only once. */
export interface HomeEvents {
  /** The clock was set. A restore must shift the times of all messages before this record. */
  clock?: ClockChange;
  /** Senders and message ids (base64) that may be used again. */
  freed?: readonly (readonly [from: string, id: string])[];
}

export type StoredHomeRecord = HomeRecord & HomeEvents;

/**
 * Returns null for an invalid record. A name that does not fit the kind and pattern reveals most disk damage.
 */
export function readHomeRecord(text: string): StoredHomeRecord | null {
  let record: Partial<StoredHomeRecord> | null;
  try {
    record = JSON.parse(text);
  } catch {
    return null;
  }
  if (typeof record !== 'object' || record === null) return null;
  const { name, kind, pattern, epoch, nextOffset } = record;
  const isWhole =
    typeof name === 'string' &&
    typeof pattern === 'string' &&
    isNamedFor(name, kind, pattern) &&
    isCount(epoch) &&
    isCount(nextOffset) &&
    (record.awaySince === undefined || isCount(record.awaySince)) &&
    (record.clock === undefined || isClockChange(record.clock)) &&
    (record.freed === undefined || areIds(record.freed));
  if (!isWhole) return null;
  // Older brokers did not escape colons in group names.
  if (kind === 'group')
    record.name = mailboxName(kind, name.slice(GROUP.length, -(pattern.length + 1)), pattern);
  return record as StoredHomeRecord;
}

function isNamedFor(name: string, kind: MailboxKind | undefined, pattern: string): boolean {
  switch (kind) {
    case 'agent':
      return (
        pattern.startsWith(AGENT_PREFIX) && name === mailboxName(kind, pattern.slice(AGENT_PREFIX.length), '')
      );
    case 'capability':
      return (
        pattern.startsWith(CAPABILITY_PREFIX) &&
        name === mailboxName(kind, pattern.slice(CAPABILITY_PREFIX.length), '')
      );
    case 'group':
      return name.startsWith(GROUP) && name.endsWith(`:${pattern}`);
    default:
      return false;
  }
}

function areIds(freed: unknown): boolean {
  return (
    Array.isArray(freed) &&
    freed.every((one) => Array.isArray(one) && typeof one[0] === 'string' && typeof one[1] === 'string')
  );
}

function isCount(value: unknown): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 1;
}

export const NO_SETTINGS: MailboxSettings = {
  lease: 0,
  maxAge: 0,
  maxMessages: 0,
  maxAttempts: 0,
  retryBase: 0,
  retryCap: 0,
  balance: null,
  breaker: null,
};

const SETTINGS = Object.keys(NO_SETTINGS) as (keyof MailboxSettings)[];

/**
 * Fills the options that are not set (0 or null) from `base`: earlier options, or the broker's policy. If none
 * is set the result is `base` itself, so that most mailboxes share one object.
 */
export function withDefaults<T extends MailboxSettings>(options: MailboxSettings, base: T): T {
  if (!SETTINGS.some((name) => options[name])) return base;
  return {
    ...base,
    lease: options.lease || base.lease,
    maxAge: options.maxAge || base.maxAge,
    maxMessages: options.maxMessages || base.maxMessages,
    maxAttempts: options.maxAttempts || base.maxAttempts,
    retryBase: options.retryBase || base.retryBase,
    retryCap: options.retryCap || base.retryCap,
    balance: options.balance ?? base.balance,
    breaker: breakerOf(options.breaker, base.breaker),
  };
}

/** A consumer's later request may name only the prefetch. It keeps the options of the request before. */
export function withEarlierOptions(spec: ConsumeSpec, earlier: ConsumeSpec): ConsumeSpec {
  return withDefaults(spec, { ...spec, ...withDefaults(earlier, NO_SETTINGS) });
}

function breakerOf(options: BreakerSettings | null, base: BreakerSettings | null): BreakerSettings | null {
  if (options === null || base === null) return options ?? base;
  return {
    failures: options.failures || base.failures,
    window: options.window || base.window,
    coolDown: options.coolDown || base.coolDown,
    slowAck: options.slowAck || base.slowAck,
  };
}
