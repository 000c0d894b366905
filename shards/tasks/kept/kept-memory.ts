/**
 * Counts the promise values, budgets, schedules, links and state entries of a shard towards `memory`. They stay for days, and no consumer
 * frees them. An account may have only as many as it leaves free, so the others always find room.
 */
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { endOfExtension } from '../../../lib/wire/extensions.js';
import { findMark } from '../../../lib/wire/task-mark.js';
import { readUtf8 } from '../../../lib/wire/text.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { Home } from '../../stored/mailboxes/home.js';

/** The mark of a kept message has one of these fields. */
export interface KeptMark {
  readonly promise?: { readonly owner: string; readonly group: string };
  readonly budget?: { readonly totals: { readonly owner: string; readonly tenant?: string | undefined } };
  readonly schedule?: { readonly owner: string };
  readonly link?: { readonly owner: string };
  readonly state?: { readonly owner: string; readonly holder: string; readonly tenant?: string | undefined };
}

const KINDS: Record<keyof KeptMark, { readonly code: ErrorCode; readonly plural: string }> = {
  promise: { code: 'TOO_MANY_PROMISES', plural: 'promise values' },
  budget: { code: 'TOO_MANY_BUDGETS', plural: 'named budgets' },
  schedule: { code: 'TOO_MANY_SCHEDULES', plural: 'schedules' },
  link: { code: 'TOO_MANY_LINKS', plural: 'links' },
  state: { code: 'STATE_FULL', plural: 'entries of states' },
};

/** The messages of one kind that a tenant has, or an owner without a tenant. */
interface Account {
  readonly name: string;
  count: number;
}

export class KeptMemory {
  readonly #exchange: Pick<Exchange, 'memory' | 'settings'>;
  readonly #accounts = new Map<string, Account>();
  /** By the offset of each message. */
  readonly #byHome = new Map<Home, Map<number, Account>>();
  #count = 0;

  constructor(exchange: Pick<Exchange, 'memory' | 'settings'>) {
    this.#exchange = exchange;
  }

  /** Throws unless a new message fits. If an open task waits for the message, short memory does not refuse it. */
  checkRoom(mark: KeptMark, isAwaited: boolean): void {
    const { kind, owner, name } = holderOf(mark);
    // The bus records deletions in its own name, or in none.
    if (owner === BUS_NAME || owner === '') return;
    const { memory, settings } = this.#exchange;
    const count = this.#accounts.get(name)?.count ?? 0;
    const { code, plural } = KINDS[kind];
    if (count >= (settings.keptMessages ?? Number.POSITIVE_INFINITY) - this.#count)
      throw new FlowbusError(
        code,
        `The ${count} ${plural} of this tenant or owner fill its part of the node's memory. Remove some, let them expire sooner, or raise the setting memory.`,
      );
    if (memory.isShort && !isAwaited) throw new FlowbusError('MEMORY_FULL');
  }

  take(home: Home, offset: number, mark: KeptMark): void {
    const { name } = holderOf(mark);
    const account = this.#accounts.getOrInsertComputed(name, () => ({ name, count: 0 }));
    this.#byHome.getOrInsertComputed(home, () => new Map()).set(offset, account);
    account.count++;
    this.#count++;
  }

  /** Counts a message that a restart, a takeover or a move has brought. */
  takeStored(home: Home, { offset, bytes, start, end }: MailboxEntry): void {
    if (this.#byHome.get(home)?.has(offset)) return;
    const at = findMark(bytes, start, end);
    this.take(home, offset, JSON.parse(readUtf8(bytes, at, endOfExtension(bytes, at))));
  }

  /** Call this for each message that leaves its mailbox. */
  free(home: Home, offset: number): void {
    if (this.#count === 0) return;
    const accounts = this.#byHome.get(home);
    const account = accounts?.get(offset);
    if (account === undefined) return;
    accounts!.delete(offset);
    this.#count--;
    if (--account.count === 0) this.#accounts.delete(account.name);
  }

  close(home: Home): void {
    for (const offset of this.#byHome.get(home)?.keys() ?? []) this.free(home, offset);
    this.#byHome.delete(home);
  }
}

function holderOf(mark: KeptMark): { kind: keyof KeptMark; owner: string; name: string } {
  const { promise, budget, schedule, link, state } = mark;
  const kind = Object.keys(mark)[0] as keyof KeptMark;
  const { owner } = (promise ?? budget?.totals ?? schedule ?? link ?? state)!;
  const tenant = promise?.group ?? budget?.totals.tenant ?? state?.tenant;
  return { kind, owner, name: tenant ? `${kind}\n\n${tenant}` : `${kind}\n${state?.holder ?? owner}` };
}
