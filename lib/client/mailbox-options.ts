/** The options of a mailbox: an agent's own, or that of a group or a capability. */
import { FlowbusError } from '../errors.js';
import { capabilityProblem } from '../topics/topic.js';
import {
  BALANCES,
  type Balance,
  type BreakerSettings,
  type Consume,
  DEFAULT_PREFETCH,
  MAX_BREAKER_FAILURES,
  MAX_BREAKER_WINDOW,
  MAX_CAPABILITY,
  MAX_COOL_DOWN,
  MAX_LEASE,
  MAX_MAILBOX_AGE,
  MAX_PREFETCH,
} from '../wire/control.js';
import { MAX_ATTEMPTS, MAX_RETRY_BASE, MAX_RETRY_CAP } from '../wire/retry.js';
import { utf8Size } from '../wire/text.js';
import { badOption, checkInteger, checkNames } from './checks.js';

export interface BreakerOptions {
  /**
   * The breaker opens at this many failures among twice as many results, 1 to 1000. Default: the broker's
   * setting.
   */
  failures?: number | undefined;
  /** How long a failure counts, 1000 to 86,400,000 ms. Default: the broker's setting. */
  window?: number | undefined;
  /**
   * How long the breaker stays open, 100 to 3,600,000 ms. The time grows up to fourfold while the consumer
   * keeps failing beside a healthy one. Default: the broker's setting.
   */
  coolDown?: number | undefined;
  /**
   * An ack that takes longer than this counts as a failure, up to 3,600,000 ms. Default: 80 % of the lease.
   */
  slowAck?: number | undefined;
}

/**
 * `prefetch` is per consumer. All other options belong to the mailbox: the last value set applies to all
 * consumers, and stays when they leave. An option that was never set uses the broker's setting.
 */
export interface MailboxOptions {
  /**
   * How many unacked messages this consumer may hold, 0 to 10,000. Default: `maxInFlight`, but at most 256.
   *
   * If you set it, messages beyond `maxInFlight` wait in this agent until another consumer is idle. By
   * default they go straight back to the mailbox.
   *
   * With 0, the mailbox is created but delivers nothing to this agent. Use that to publish work before the
   * first worker starts.
   */
  prefetch?: number | undefined;
  /**
   * How long a handler has for one message, 100 to 3,600,000 ms. Then the message is redelivered. See
   * `msg.working()`.
   */
  lease?: number | undefined;
  /**
   * How long a message is kept, at least 1000 ms. It also limits how long the empty mailbox of an absent
   * agent is kept.
   */
  maxAge?: number | undefined;
  /** The most messages that the mailbox holds. */
  maxMessages?: number | undefined;
  /**
   * How the mailbox picks a consumer for the next message.
   * - `least-in-flight` (default): the one with the fewest unacked messages, so fast consumers get more.
   * - `round-robin`: each in turn, skipping any that has `prefetch` messages unacked.
   */
  balance?: Balance | undefined;
  /**
   * The circuit breaker, which pauses delivery to a failing consumer. False turns it off. See the `breaker`
   * event.
   */
  breaker?: BreakerOptions | false | undefined;
  /** How often a message is tried before it becomes a dead letter, 1 to 65,535. */
  maxAttempts?: number | undefined;
  /** The wait before the first retry of a failed message, 1 to 3,600,000 ms. It doubles with each retry. */
  retryBase?: number | undefined;
  /** The longest wait before a retry, 1 to 86,400,000 ms. */
  retryCap?: number | undefined;
}

export const MAILBOX_NAMES: readonly (keyof MailboxOptions)[] = [
  'prefetch',
  'lease',
  'maxAge',
  'maxMessages',
  'balance',
  'breaker',
  'maxAttempts',
  'retryBase',
  'retryCap',
];
const BREAKER_NAMES: readonly (keyof BreakerOptions)[] = ['failures', 'window', 'coolDown', 'slowAck'];

/** The payload of a consume frame, plus the settings that only the SDK uses. */
export interface ConsumeSettings extends Consume {
  /**
   * True if the user set `prefetch`. Messages beyond `maxInFlight` then wait here instead of being returned.
   */
  readonly mayWait: boolean;
  /** The `maxInFlight` of the subscription, if it has one. */
  readonly maxInFlight?: number;
}

/**
 * Checks the mailbox options. In the result, 0 and null leave a setting to the broker. The agent's
 * `maxInFlight` limits the default prefetch. Throws BAD_OPTION.
 */
export function checkLimits(
  prefix: string,
  options: MailboxOptions,
  maxInFlight: number,
): Pick<ConsumeSettings, keyof MailboxOptions | 'mayWait'> {
  const { balance, breaker } = options;
  const read = (field: keyof MailboxOptions, least: number, greatest: number): number =>
    options[field] === undefined ? 0 : checkInteger(`${prefix}${field}`, options[field], least, greatest);
  return {
    prefetch:
      options.prefetch === undefined
        ? Math.min(DEFAULT_PREFETCH, maxInFlight)
        : read('prefetch', 0, MAX_PREFETCH),
    mayWait: options.prefetch !== undefined,
    lease: read('lease', 100, MAX_LEASE),
    maxAge: read('maxAge', 1000, MAX_MAILBOX_AGE),
    maxMessages: read('maxMessages', 1, 100_000_000),
    balance: balance === undefined ? null : checkBalance(`${prefix}balance`, balance),
    breaker: breaker === undefined ? null : checkBreaker(`${prefix}breaker`, breaker),
    maxAttempts: read('maxAttempts', 1, MAX_ATTEMPTS),
    retryBase: read('retryBase', 1, MAX_RETRY_BASE),
    retryCap: read('retryCap', 1, MAX_RETRY_CAP),
  };
}

function checkBalance(name: string, value: unknown): Balance {
  const balance = BALANCES.find((known) => known === value);
  if (balance === undefined) throw badOption(name, value, `one of ${BALANCES.join(', ')}`);
  return balance;
}

function checkBreaker(name: string, value: unknown): BreakerSettings {
  if (value === false) return { failures: -1, window: 0, coolDown: 0, slowAck: 0 };
  if (typeof value !== 'object' || value === null)
    throw badOption(name, value, `false or { ${BREAKER_NAMES.join(', ')} }`);
  checkNames(`${name}.`, value, BREAKER_NAMES);
  const options = value as BreakerOptions;
  const read = (field: keyof BreakerOptions, least: number, greatest: number): number =>
    options[field] === undefined ? 0 : checkInteger(`${name}.${field}`, options[field], least, greatest);
  return {
    failures: read('failures', 1, MAX_BREAKER_FAILURES),
    window: read('window', 1000, MAX_BREAKER_WINDOW),
    coolDown: read('coolDown', 100, MAX_COOL_DOWN),
    slowAck: read('slowAck', 1, MAX_LEASE),
  };
}

/** The settings of an agent's own mailbox, or null if it has none. Throws BAD_OPTION. */
export function checkMailbox(
  value: unknown,
  agentId: string | undefined,
  maxInFlight: number,
): ConsumeSettings | null {
  if (value === undefined || value === false) return null;
  if (value !== true && (typeof value !== 'object' || value === null)) {
    throw badOption('mailbox', value, `true, false or { ${MAILBOX_NAMES.join(', ')} }`);
  }
  if (agentId === undefined)
    throw new FlowbusError('BAD_OPTION', 'mailbox needs an agentId, so that the agent can find it again.');
  if (value !== true) checkNames('mailbox.', value, MAILBOX_NAMES);
  const limits = checkLimits('mailbox.', value === true ? {} : (value as MailboxOptions), maxInFlight);
  return { mailbox: 'agent', group: null, pattern: null, capability: null, ...limits };
}

/** Throws BAD_OPTION unless `value` is a capability that can have a mailbox. */
export function checkCapability(value: unknown): string {
  const size = typeof value === 'string' ? utf8Size(value) : -1;
  const problem =
    size < 1 || size > MAX_CAPABILITY
      ? 'it is not a string of that length'
      : capabilityProblem(value as string);
  if (problem !== null)
    throw badOption(
      'capability',
      value,
      `topic levels of at most ${MAX_CAPABILITY} bytes to have a mailbox (${problem})`,
    );
  return value as string;
}
