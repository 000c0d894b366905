/** The options of `connect()`, their defaults and their checks. */

import { FlowbusError } from '../errors.js';
import { isGeneratedName } from '../security/generated-names.js';
import { DEFAULT_AGENT_TYPE } from '../topics/topic.js';
import {
  MAX_CAPABILITIES,
  MAX_CAPABILITY,
  MAX_HEARTBEAT_INTERVAL,
  MAX_METADATA,
  MAX_TOKEN,
} from '../wire/control.js';
import { DEFAULT_MAX_PAYLOAD, LANE_NORMAL, type Priority } from '../wire/frame.js';
import { HOST_RULE, isMachine } from '../wire/sticky.js';
import { utf8Size } from '../wire/text.js';
import { badOption, checkAgentId, checkInteger, checkNames, laneOf } from './checks.js';
import type { EncryptionKey } from './encryption/keys.js';
import { type ConsumeSettings, checkMailbox, type MailboxOptions } from './mailbox-options.js';
import { checkOpenTelemetry, type OpenTelemetryApi } from './open-telemetry.js';
import type { TrustedKeys } from './signing/keyring.js';
import type { Key } from './signing/keys.js';

export interface ReconnectOptions {
  /**
   * The longest wait before the first attempt, in milliseconds. Each wait is random, and its limit doubles.
   * Default 100.
   */
  minDelay?: number | undefined;
  /** The longest wait before any attempt, in milliseconds. Default 10,000. */
  maxDelay?: number | undefined;
  /** The agent closes after this many failed attempts in a row. Default: no limit. */
  attempts?: number | undefined;
}

/** Options of `connect()`. An unknown option is refused with BAD_OPTION. */
export interface ConnectOptions {
  /**
   * The agent's stable name: one topic level of 1 to 64 bytes. It must not begin with `_`, or be `flowbus` or
   * `http`. Only one connection at a time can use a name. Default: the name that the token gets, or else a random
   * name. A broker with `manyAgents` adds a digest of the token's subject: see `agent.agentId`.
   */
  agentId?: string | undefined;
  /**
   * The name under which this agent's tasks and schedules are stored. All instances with one owner share them, and each
   * keeps an `agentId` of its own. It follows the rules for `agentId`. Default: the `agentId`. Without that, what the
   * agent names belongs to the token's subject, or else to all agents without a name.
   */
  owner?: string | undefined;
  /**
   * Whether this agent ends a connection that has its `agentId`. With false, this agent fails with AGENT_ID_TAKEN
   * instead, also at a reconnect. Default true.
   */
  replace?: boolean | undefined;
  /** Where this agent runs, for `work()` with `sticky`. Agents with one host share its tasks. Default: the machine's name. */
  host?: string | undefined;
  /** The kind of agent, as shown in the directory. It follows the rules for `agentId`. Default `agent`. */
  agentType?: string | undefined;
  /**
   * The skills by which other agents find this one, with `sendTo`, `request` or `agents`. At most 64 strings
   * of up to 64 bytes. Default: none.
   */
  capabilities?: readonly string[] | undefined;
  /** Any JSON value of up to 4096 bytes. Other agents read it in the directory. Default `{}`. */
  metadata?: unknown;
  /**
   * The token for a broker that requires authentication. Pass a function to get a fresh token for each
   * reconnect, and to renew a token that is about to expire.
   */
  token?: string | (() => string | Promise<string>) | undefined;
  /**
   * For a `wss:` broker with a private authority: the contents of its PEM file, or a list of them. They replace
   * the authorities that Node trusts. Browsers refuse this option, and use the trust of the platform.
   */
  ca?: string | Uint8Array | readonly (string | Uint8Array)[] | undefined;
  /** The priority of messages that set none. Default `normal`. */
  priority?: Priority | undefined;
  /**
   * The SDK sends a ping after this much silence, 10 to 3,600,000 ms. It reconnects when the broker is silent
   * for three intervals. Default 15,000.
   */
  heartbeatInterval?: number | undefined;
  /**
   * The time limit for the first connection over all URLs, and for each later attempt, in milliseconds.
   * Default 10,000.
   */
  connectTimeout?: number | undefined;
  /**
   * How long `connect()` keeps trying while no broker is reachable: up to 86,400,000 ms, or Infinity. Default
   * 0, which tries each URL once.
   */
  waitForBroker?: number | undefined;
  /**
   * A handler that runs longer than this triggers a `warning` event, 10 to 86,400,000 ms. Default 30,000.
   * After a longer wait for a slow subscriber, the agent can lose messages.
   */
  warnAfter?: number | undefined;
  /** How to reconnect after a lost connection. With false, the agent closes instead. */
  reconnect?: ReconnectOptions | false | undefined;
  /**
   * Whether the agent learns the addresses that the nodes of its cluster announce, and moves when its broker asks.
   * It takes a `ws:` address only on the host of one of its own `ws:` URLs, or on loopback if its broker is there
   * too. A list allows further hosts without TLS, such as `['10.0.0.7', '*.bus.internal']` or `['*']`. Default true.
   */
  learnAddresses?: boolean | readonly string[] | undefined;
  /**
   * The limit for unsent messages in bytes, 256 KiB to 1 GiB. Default 16 MiB.
   *
   * `publish()` returns false from 80 % on, and throws BUFFER_FULL beyond the limit. The agent also reads this far
   * ahead while its handlers await the bus. Received messages may take twice as much, plus 1 MiB for each mailbox.
   * Large payloads wait apart, and may take this much plus four times the broker's `maxMessage`.
   */
  maxBuffered?: number | undefined;
  /**
   * Gives the agent its own mailbox. Messages sent to it with `{ assured: true }` are kept while it is away,
   * and arrive as `message` events. Needs an `agentId`. Default: no mailbox.
   */
  mailbox?: MailboxOptions | boolean | undefined;
  /**
   * How many async handlers may run at a time, over all subscriptions and mailboxes, 1 to 1,000,000. Default
   * 1024.
   *
   * Further live messages wait, mostly at the broker, which slows their publishers. Further messages from
   * mailboxes go to other consumers.
   */
  maxInFlight?: number | undefined;
  /** A private Ed25519 key. The agent signs every message with it, replies included. Default: none. */
  signingKey?: Key | undefined;
  /**
   * The public Ed25519 keys whose signatures make `msg.verified` true. In a list, each key counts for every
   * sender. In a map from agentId to keys, a key counts only for its agent. Default: none.
   */
  trustedKeys?: TrustedKeys | undefined;
  /**
   * Encrypts payloads and the contents of tasks for the holders of this key: 32 bytes, or their base64. In a list,
   * the first key encrypts and all decrypt. A list that begins with `'plain'` only decrypts. Default: none.
   * `undefined` is refused, as it is for `signingKey` and `trustedKeys`.
   */
  encryptionKey?: EncryptionKey | readonly EncryptionKey[] | undefined;
  /**
   * Your module `@opentelemetry/api`. The agent then records a span for each message that it sends or handles.
   * Default: no spans.
   */
  openTelemetry?: OpenTelemetryApi | undefined;
}

/** The checked options, with defaults filled in. */
export interface Settings {
  readonly agentId: string;
  readonly owner: string | undefined;
  /** False if the SDK or the token has given the agent its name. */
  readonly hasChosenName: boolean;
  readonly replace: boolean;
  readonly host: string | undefined;
  readonly agentType: string;
  readonly capabilities: string[];
  /** JSON text. */
  readonly metadata: string;
  readonly token: (() => string | Promise<string>) | null;
  readonly isTokenFixed: boolean;
  readonly lane: number;
  readonly heartbeatInterval: number;
  readonly connectTimeout: number;
  readonly waitForBroker: number;
  readonly warnAfter: number;
  readonly minDelay: number;
  readonly maxDelay: number;
  /** 0 turns reconnecting off. */
  readonly attempts: number;
  /** Further hosts whose `ws:` addresses the agent takes. Null if it learns no addresses. */
  readonly plainHosts: readonly string[] | null;
  readonly maxBuffered: number;
  readonly maxInFlight: number;
  /** The agent's own mailbox, or null. */
  readonly mailbox: ConsumeSettings | null;
}

const NAMES: readonly (keyof ConnectOptions)[] = [
  'agentId',
  'owner',
  'replace',
  'host',
  'agentType',
  'capabilities',
  'metadata',
  'token',
  'ca',
  'priority',
  'heartbeatInterval',
  'connectTimeout',
  'reconnect',
  'learnAddresses',
  'maxBuffered',
  'maxInFlight',
  'mailbox',
  'signingKey',
  'trustedKeys',
  'encryptionKey',
  'waitForBroker',
  'warnAfter',
  'openTelemetry',
];

const DEFAULT_WARN_AFTER = 30_000;

/** Random bits in a generated agentId: enough to avoid collisions among a million agents. */
const RANDOM_ID_BITS = 64;

export function randomAgentId(): string {
  const words = crypto.getRandomValues(new Uint32Array(RANDOM_ID_BITS / 32));
  // Tracing knows a generated name by its fixed length.
  return `agent-${Array.from(words, (word) => word.toString(36).padStart(7, '0')).join('')}`;
}

export function checkCapabilities(value: unknown): string[] {
  const fits = (item: unknown): item is string => {
    const size = typeof item === 'string' ? utf8Size(item) : -1;
    return size >= 1 && size <= MAX_CAPABILITY;
  };
  if (!Array.isArray(value) || value.length > MAX_CAPABILITIES || !value.every(fits)) {
    throw badOption(
      'capabilities',
      value,
      `an array of at most ${MAX_CAPABILITIES} strings of 1 to ${MAX_CAPABILITY} bytes`,
    );
  }
  return [...value];
}

export function checkMetadata(value: unknown): string {
  let text: string | undefined;
  try {
    text = JSON.stringify(value);
  } catch {
    text = undefined;
  }
  const size = text === undefined ? -1 : utf8Size(text);
  if (text === undefined || size < 0 || size > MAX_METADATA) {
    throw badOption('metadata', value, `a JSON value of at most ${MAX_METADATA} bytes`);
  }
  return text;
}

/** Throws BAD_OPTION for a token that no broker would accept. */
export function checkToken(value: unknown): string {
  const size = typeof value === 'string' ? utf8Size(value) : -1;
  if (typeof value !== 'string' || size < 1 || size > MAX_TOKEN) {
    // Leave the value out, because error messages end up in logs.
    throw new FlowbusError(
      'BAD_OPTION',
      `token must be a string of 1 to ${MAX_TOKEN} bytes, or a function that returns one.`,
    );
  }
  return value;
}

function checkTokenSource(value: ConnectOptions['token']): Settings['token'] {
  if (value === undefined || value === null) return null;
  if (typeof value === 'function') return value;
  const token = checkToken(value);
  return () => token;
}

function checkReconnect(value: unknown): Required<ReconnectOptions> {
  const checked = { minDelay: 100, maxDelay: 10_000, attempts: Number.POSITIVE_INFINITY };
  if (value === undefined) return checked;
  if (value === false) return { ...checked, attempts: 0 };
  if (typeof value !== 'object' || value === null) {
    throw badOption('reconnect', value, 'false or { minDelay, maxDelay, attempts }');
  }
  checkNames('reconnect.', value, Object.keys(checked));
  const { minDelay, maxDelay, attempts } = value as ReconnectOptions;
  if (minDelay !== undefined) checked.minDelay = checkInteger('reconnect.minDelay', minDelay, 1, 3_600_000);
  if (maxDelay !== undefined) checked.maxDelay = checkInteger('reconnect.maxDelay', maxDelay, 1, 3_600_000);
  if (checked.maxDelay < checked.minDelay) {
    throw badOption(
      'reconnect.maxDelay',
      checked.maxDelay,
      `at least minDelay, which is ${checked.minDelay}`,
    );
  }
  if (attempts !== undefined && attempts !== Number.POSITIVE_INFINITY) {
    checked.attempts = checkInteger('reconnect.attempts', attempts, 1, 1_000_000_000);
  }
  return checked;
}

/** A host as a URL has it, a domain behind `*.`, or `*`. */
const HOST_PATTERN = /^(?:\*|(?:\*\.)?[\w.-]+|\[[\da-f:]+\])$/i;

function checkPlainHosts(value: unknown): readonly string[] | null {
  if (typeof value === 'boolean') return value ? [] : null;
  if (!Array.isArray(value) || !value.every((host) => typeof host === 'string' && HOST_PATTERN.test(host)))
    throw badOption('learnAddresses', value, "true, false or hosts such as ['10.0.0.7', '*.bus.internal']");
  return value.map((host: string) => host.toLowerCase());
}

/** Throws BAD_OPTION naming the option, its value and what is allowed. */
export function checkOptions(options: ConnectOptions): Settings {
  if (typeof options !== 'object' || options === null) {
    throw badOption('The second argument of connect()', options, 'an object of options');
  }
  checkNames('', options, NAMES);
  checkOpenTelemetry(options.openTelemetry);
  const { minDelay, maxDelay, attempts } = checkReconnect(options.reconnect);
  const { replace = true } = options;
  if (typeof replace !== 'boolean') throw badOption('replace', replace, 'true or false');
  const { host } = options;
  if (host !== undefined && !isMachine(host)) throw badOption('host', host, HOST_RULE);
  const plainHosts = checkPlainHosts(options.learnAddresses ?? true);
  const maxInFlight = checkInteger('maxInFlight', options.maxInFlight ?? 1024, 1, 1_000_000);
  return {
    agentId: options.agentId === undefined ? randomAgentId() : checkAgentId('agentId', options.agentId),
    owner: options.owner === undefined ? undefined : checkAgentId('owner', options.owner),
    hasChosenName: options.agentId !== undefined && !isGeneratedName(options.agentId),
    replace,
    host,
    agentType: checkAgentId('agentType', options.agentType ?? DEFAULT_AGENT_TYPE),
    capabilities: checkCapabilities(options.capabilities ?? []),
    metadata: checkMetadata(options.metadata ?? {}),
    token: checkTokenSource(options.token),
    isTokenFixed: typeof options.token !== 'function',
    lane: options.priority === undefined ? LANE_NORMAL : laneOf(options.priority),
    heartbeatInterval: checkInteger(
      'heartbeatInterval',
      options.heartbeatInterval ?? 15_000,
      10,
      MAX_HEARTBEAT_INTERVAL,
    ),
    connectTimeout: checkInteger('connectTimeout', options.connectTimeout ?? 10_000, 1, 3_600_000),
    waitForBroker:
      options.waitForBroker === Number.POSITIVE_INFINITY
        ? options.waitForBroker
        : checkInteger('waitForBroker', options.waitForBroker ?? 0, 0, 86_400_000),
    warnAfter: checkInteger('warnAfter', options.warnAfter ?? DEFAULT_WARN_AFTER, 10, 86_400_000),
    minDelay,
    maxDelay,
    attempts,
    // An agent that never reconnects must not agree to move.
    plainHosts: attempts === 0 ? null : plainHosts,
    maxBuffered: checkInteger(
      'maxBuffered',
      options.maxBuffered ?? 16 * 1024 * 1024,
      4 * DEFAULT_MAX_PAYLOAD,
      1024 * 1024 * 1024,
    ),
    maxInFlight,
    mailbox: checkMailbox(options.mailbox, options.agentId, maxInFlight),
  };
}

/** Returns null if `text` is not a URL. The jsdom of jest 29 lacks `URL.canParse`. */
function parseUrl(text: string): URL | null {
  try {
    return new URL(text);
  } catch {
    return null;
  }
}

/** The URLs to try, in order. Each carries the agentId, from which the broker picks a shard. */
export function checkUrls(urls: string | readonly string[], agentId: string): string[] {
  const list: readonly unknown[] =
    typeof urls === 'string' ? urls.split(/,\s*(?=wss?:\/\/)/i) : [urls].flat();
  if (list.length === 0 || list.length > 64) throw badOption('url', urls, 'one to 64 URLs');
  return list.map((text) => {
    const url = typeof text === 'string' ? parseUrl(text) : null;
    if (url === null || (url.protocol !== 'ws:' && url.protocol !== 'wss:') || url.hash !== '') {
      throw badOption('url', text, 'a WebSocket URL such as ws://127.0.0.1:8081');
    }
    url.searchParams.set('agentId', agentId);
    return url.href;
  });
}
