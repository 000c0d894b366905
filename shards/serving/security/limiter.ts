/**
 * Holds subjects and fixed types to their limits. It gives each session its rate, and counts connections,
 * subscriptions and mailboxes. An agent without limits has no entry here. The mailboxes count the stored bytes.
 *
 * Each shard writes its counts to a shared table of its own, and a check adds up the tables of the running
 * shards. So the counts of a killed shard end with it.
 */

import { FlowbusError } from '../../../lib/errors.js';
import type { Account, LimitName } from '../../../lib/security/limits.js';
import { Rights } from '../../../lib/security/rights.js';
import {
  accountsOf,
  type LimitsSection,
  NO_RIGHTS_FILE,
  ownerOf,
  type RightsFile,
} from '../../../lib/security/rights-file.js';
import type { Strides } from '../../base/queues/chores.js';
import { keyOf, type SharedNumbers } from '../../base/runtime/shared-numbers.js';
import { C } from '../../base/telemetry/counters.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { BUCKETS, Bucket, Rate, UNLIMITED } from '../../live/routing/rate.js';
import type { Session } from '../../live/routing/session.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import type { Mailboxes } from '../../stored/mailboxes/mailboxes.js';
import { StoredLimit } from '../../stored/mailboxes/stored-limit.js';
import { Pacer } from './pacer.js';
import type { SenderTypes } from './sender-types.js';

/** The counts of a shard are in the table `COUNTS + slot` of `SharedNumbers`. Those of `StoredLimit` follow. */
const COUNTS = BUCKETS + 1;
/** The cache of buckets starts over at this size. Little is lost, because their state is shared. */
const MAX_BUCKETS = 16_384;
/** An agent with a limit of connections may open that many in a second, and at least this many. */
const CONNECTS_PER_SECOND = 20;
/** An agent cannot connect while this many of its earlier connections have messages that wait. */
const MAX_QUEUES = 8;
/** The assumed size of a message when a rate of messages sets the window of credit (bytes). */
const USUAL_MESSAGE = 256;

const REFUSALS: Readonly<Record<Exclude<LimitName, 'stored'>, number>> = {
  messages: C.limitedMessages,
  bytes: C.limitedBytes,
  connections: C.limitedConnections,
  subscriptions: C.limitedSubscriptions,
  mailboxes: C.limitedMailboxes,
};

type Counted = 'connections' | 'subscriptions' | 'mailboxes';

/** One limit of an account, with the keys of its counts. */
interface Tally {
  readonly account: Account;
  readonly counted: Counted;
  readonly most: number;
  readonly key: number;
  /** The part of the count that belongs to one agent's WebSocket. Null for event streams and mailboxes. */
  readonly agentKey: number | null;
}

/** The limits of a session, and its subscriptions as they were last counted. */
interface Holding {
  readonly tallies: readonly Tally[];
  subscriptions: number;
}

/** A mailbox that an agent of this shard has created, or is creating. */
interface Created {
  readonly tallies: readonly Tally[];
  isPending: boolean;
}

interface LimiterParts {
  readonly exchange: Exchange;
  readonly table: MailboxTable;
  readonly mailboxes: Mailboxes;
  /** Null without a rights file. */
  readonly senderTypes: SenderTypes | null;
}

export class Limiter {
  readonly pacer: Pacer;
  #section: LimitsSection = NO_RIGHTS_FILE.limits;
  readonly #mailboxes: Mailboxes;
  readonly #senderTypes: SenderTypes | null;
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #numbers: SharedNumbers;
  readonly #buckets = new Map<string, Bucket>();
  readonly #holdings = new Map<Session, Holding>();
  /** By name. The table of mailboxes bounds it. */
  readonly #created = new Map<string, Created>();

  /** Clears the counts of this slot's last process. Only a node with a rights file has counts. */
  constructor({ exchange, table, mailboxes, senderTypes }: LimiterParts, numbers: SharedNumbers) {
    this.pacer = new Pacer(exchange);
    this.#mailboxes = mailboxes;
    this.#senderTypes = senderTypes;
    this.#exchange = exchange;
    this.#table = table;
    this.#numbers = numbers;
    if (senderTypes !== null) numbers.clear(COUNTS + exchange.settings.slot);
  }

  /** Afterwards, call `apply` for each session. */
  setFile(file: RightsFile): void {
    this.#section = file.limits;
    const accounts = this.#senderTypes?.accountsUnder(file) ?? null;
    const { storedLimit } = this.#mailboxes;
    const { chores, settings } = this.#exchange;
    if (accounts !== null && storedLimit !== null) {
      storedLimit.accounts = accounts;
      chores.start('applying the limit stored', storedLimit.check());
    } else
      this.#mailboxes.limitStored(
        accounts && new StoredLimit(this.#exchange, accounts, this.#numbers, COUNTS + settings.shards),
      );
  }

  /**
   * Throws LIMIT_REACHED or RATE_LIMITED unless the client may open a connection with these subscriptions. A
   * WebSocket replaces the agent's earlier one, so the counts of that one are left out.
   */
  admit(rights: Rights, patterns: readonly string[], connection: 'websocket' | 'stream'): void {
    const { name } = rights.identity;
    const isSocket = connection === 'websocket';
    if (isSocket && this.pacer.queuesOf(name) >= MAX_QUEUES) {
      this.#exchange.counters[C.limitedConnections]++;
      throw new FlowbusError(
        'RATE_LIMITED',
        `Messages from ${MAX_QUEUES} earlier connections of ${name} still wait for its rate. Connect again later.`,
      );
    }
    const accounts = this.#accountsOf(rights);
    for (const tally of talliesOf(accounts, isSocket ? name : null)) {
      if (tally.counted === 'mailboxes') continue;
      const wanted = tally.counted === 'connections' ? 1 : new Set(patterns).size;
      this.#checkRoom(tally, wanted - (tally.agentKey === null ? 0 : this.#total(tally.agentKey)));
    }
    // Each new connection is announced to all engines, so one agent must not reconnect without end.
    const most = accounts.find(({ kind }) => kind !== 'type')?.limits.connections;
    if (most !== undefined)
      this.#pay(
        this.#bucket(titleOf(ownerOf(rights.identity)), 'connections', Math.max(most, CONNECTS_PER_SECOND)),
        1,
      );
  }

  /** Gives a session the limits of its client, and counts it. Lower limits end nothing that is open. */
  apply(session: Session, rights: Rights): void {
    if (session.ended) return;
    const { name } = rights.identity;
    const isSocket = session.sender.number !== 0;
    const accounts = this.#accountsOf(rights);
    this.#forget(session);
    const tallies = talliesOf(accounts, isSocket ? name : null);
    if (tallies.length > 0) {
      const holding = { tallies, subscriptions: 0 };
      this.#holdings.set(session, holding);
      this.#add(tallies, 'connections', 1);
      this.#setSubscriptions(holding, subscriptionsOf(session));
    }
    if (!isSocket) return;
    // A later file may limit the type, when the agent is gone and its messages are still stored.
    this.#senderTypes?.note(rights);
    const rate = this.#rateOf(rights, accounts);
    // An agent whose rate was lifted must not overtake its own waiting messages.
    session.rate = rate === UNLIMITED && this.pacer.queuesOf(name) === 0 ? null : rate;
    session.credit.narrow(bytesPerSecond(rate));
    this.pacer.change(name, rate);
  }

  /** Counts the session's new patterns. Throws LIMIT_REACHED. */
  subscribing(session: Session, patterns: readonly string[]): void {
    const holding = this.#holdings.get(session);
    if (holding === undefined) return;
    const fresh = new Set(patterns.filter((pattern) => !session.patterns.has(pattern))).size;
    if (fresh === 0) return;
    this.#setSubscriptions(holding, subscriptionsOf(session));
    for (const tally of holding.tallies) if (tally.counted === 'subscriptions') this.#checkRoom(tally, fresh);
    this.#setSubscriptions(holding, holding.subscriptions + fresh);
  }

  /**
   * Calls `consume`, and counts the mailbox `name` if that creates it. An HTTP request has no session, and passes its
   * rights. Throws LIMIT_REACHED.
   */
  consuming(client: Session | Rights, name: string, consume: () => Promise<number>): Promise<number> {
    const all =
      client instanceof Rights
        ? talliesOf(this.#accountsOf(client), null)
        : this.#holdings.get(client)?.tallies;
    const tallies = all?.filter(({ counted }) => counted === 'mailboxes') ?? [];
    if (tallies.length === 0 || this.#table.named(name) !== undefined || this.#created.has(name))
      return consume();
    for (const tally of tallies) this.#checkRoom(tally, 1);
    const created = { tallies, isPending: true };
    this.#created.set(name, created);
    this.#add(tallies, 'mailboxes', 1);
    return consume().finally(() => {
      created.isPending = false;
    });
  }

  /** The limit `stored` knows only the name under which a task is stored. So an owner gets the type of its instance. */
  noteOwner({ identity, type, entries }: Rights, owner: string): void {
    if (this.#mailboxes.storedLimit !== null)
      this.#senderTypes?.note({ identity: { ...identity, name: owner }, type, entries }, 'request');
  }

  /** Pays for an HTTP request, which cannot wait. Throws RATE_LIMITED. */
  charge(rights: Rights, unit: 'messages' | 'bytes', tokens: number): void {
    const { agents, types, subjects } = this.#section;
    if (unit === 'messages' && this.#mailboxes.storedLimit !== null)
      this.#senderTypes?.note(rights, 'request');
    if (rights.rate === Number.POSITIVE_INFINITY && agents.length + types.length === 0 && !subjects) return;
    for (const bucket of this.#rateOf(rights, this.#accountsOf(rights)).buckets)
      if (bucket.unit === unit) this.#pay(bucket, tokens);
  }

  hasRateOfBytes(rights: Rights): boolean {
    return this.#accountsOf(rights).some(({ limits }) => limits.bytes !== undefined);
  }

  /** The session has lost its connection. It counts for as long as it can be resumed. */
  left(session: Session): void {
    if (session.ended) this.#forget(session);
  }

  /** Called periodically. Counts the subscriptions, sessions and mailboxes that have ended. */
  check(): void {
    if (this.#holdings.size + this.#created.size > 0)
      this.#exchange.chores.background('counting for limits', this.#recount());
  }

  *#recount(): Strides {
    for (const [session, holding] of this.#holdings) {
      if (session.ended) this.#forget(session);
      else this.#setSubscriptions(holding, subscriptionsOf(session));
      yield;
    }
    for (const [name, { tallies, isPending }] of this.#created) {
      if (!isPending && this.#table.named(name) === undefined) {
        this.#created.delete(name);
        this.#add(tallies, 'mailboxes', -1);
      }
      yield;
    }
  }

  #accountsOf({ identity, type }: Rights): Account[] {
    return accountsOf(this.#section, identity, type);
  }

  // Rates.

  #rateOf({ identity, rate }: Rights, accounts: readonly Account[]): Rate {
    // The set drops a bucket that both the rights and the limits name.
    const buckets = new Set<Bucket>();
    if (rate !== Number.POSITIVE_INFINITY)
      buckets.add(this.#bucket(titleOf(ownerOf(identity)), 'messages', rate));
    for (const { limits, ...owner } of accounts)
      for (const unit of ['messages', 'bytes'] as const)
        if (limits[unit] !== undefined) buckets.add(this.#bucket(titleOf(owner), unit, limits[unit]));
    return buckets.size === 0 ? UNLIMITED : new Rate([...buckets]);
  }

  #bucket(owner: string, unit: Bucket['unit'], perSecond: number): Bucket {
    const name = `${owner} ${unit} ${perSecond}`;
    if (this.#buckets.size === MAX_BUCKETS) this.#buckets.clear();
    const bucket = this.#buckets.get(name) ?? new Bucket(this.#numbers, owner, unit, perSecond);
    this.#buckets.set(name, bucket);
    return bucket;
  }

  #pay(bucket: Bucket, tokens: number): void {
    const exchange = this.#exchange;
    exchange.tick();
    if (!bucket.isReady(exchange.clock)) {
      exchange.counters[REFUSALS[bucket.unit]]++;
      throw new RateLimited(bucket, exchange.clock);
    }
    bucket.spend(tokens, exchange.clock);
  }

  // Counts.

  #checkRoom({ account, counted, most, key }: Tally, more: number): void {
    if (more <= 0 || this.#total(key) + more <= most) return;
    this.#exchange.counters[REFUSALS[counted]]++;
    throw new FlowbusError(
      'LIMIT_REACHED',
      `The rights file limits the ${counted} of the ${account.kind} ${account.name} to ${most}.${counted === 'mailboxes' ? ' Remove one, or raise the limit.' : ''}`,
      { details: { limit: counted } },
    );
  }

  #total(key: number): number {
    const { peers, settings } = this.#exchange;
    let total = 0;
    for (let slot = 0; slot < settings.shards; slot++)
      if (slot === settings.slot || peers[slot]?.listening) total += this.#numbers.get(COUNTS + slot, key);
    return total;
  }

  #add(tallies: readonly Tally[], counted: Counted, more: number): void {
    if (more === 0) return;
    const table = COUNTS + this.#exchange.settings.slot;
    for (const tally of tallies) {
      if (tally.counted !== counted) continue;
      for (const key of [tally.key, tally.agentKey])
        if (key !== null) this.#numbers.set(table, key, Math.max(0, this.#numbers.get(table, key) + more));
    }
  }

  #setSubscriptions(holding: Holding, count: number): void {
    this.#add(holding.tallies, 'subscriptions', count - holding.subscriptions);
    holding.subscriptions = count;
  }

  #forget(session: Session): void {
    const holding = this.#holdings.get(session);
    if (holding === undefined) return;
    this.#holdings.delete(session);
    this.#add(holding.tallies, 'connections', -1);
    this.#setSubscriptions(holding, 0);
  }
}

export class RateLimited extends FlowbusError {
  /** Seconds until the bucket has room again on every shard, because the next attempt may reach another one. */
  readonly retryAfter: number;

  constructor({ owner, unit, perSecond, freeAt }: Bucket, now: number) {
    const retryAfter = Math.ceil((freeAt - now) / 1000);
    super(
      'RATE_LIMITED',
      `The ${owner} is over its rate of ${perSecond} ${unit}/s. Try again in ${retryAfter} s.`,
    );
    this.retryAfter = retryAfter;
  }
}

function titleOf({ kind, name }: Pick<Account, 'kind' | 'name'>): string {
  return `${kind} ${name}`;
}

/** `agentId` is null for an event stream. */
function talliesOf(accounts: readonly Account[], agentId: string | null): Tally[] {
  return accounts.flatMap((account) =>
    (['connections', 'subscriptions', 'mailboxes'] as const).flatMap((counted) => {
      const most = account.limits[counted];
      if (most === undefined) return [];
      const name = `${account.kind} ${account.name} ${counted}`;
      const agentKey = agentId === null || counted === 'mailboxes' ? null : keyOf(`${name} ${agentId}`);
      return { account, counted, most, key: keyOf(name), agentKey };
    }),
  );
}

/** A replay subscribes only once it has caught up, but counts from its start. */
function subscriptionsOf({ patterns, replays }: Session): number {
  let count = patterns.size;
  if (replays !== null)
    for (const replay of replays) for (const pattern of replay.patterns) if (!patterns.has(pattern)) count++;
  return count;
}

/** Credit for about a second keeps the messages of a slow agent in its own process. */
function bytesPerSecond({ buckets }: Rate): number {
  return Math.min(
    ...buckets.map(({ unit, perSecond }) => perSecond * (unit === 'bytes' ? 1 : USUAL_MESSAGE)),
  );
}
