/**
 * Answers the queries about the shared states in this shard's mailboxes. Calls arrive through connections/state-calls.ts.
 *
 * An update takes the key's lock with its value, and then writes on the condition that the version is still the same. The
 * next updater gets that value before it is safe. So many updates of one key share a flush, and each waits for its own.
 */
import { randomUUID } from 'node:crypto';
import { FlowbusError } from '../../../lib/errors.js';
import { isWorthRepeating } from '../../../lib/repeating.js';
import { isSameContent, nameTaken } from '../../../lib/wire/content.js';
import { isEncrypted } from '../../../lib/wire/encrypted.js';
import {
  MAX_STATE_WAIT,
  MAX_WRITES,
  mayWait,
  type PackedWrite,
  type StateAnswer,
} from '../../../lib/wire/state.js';
import { type Body, TASK_MARGIN } from '../../../lib/wire/task.js';
import type { Query } from '../../live/control/query.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { copyIsAway, neverServed, notServedHere } from '../../stored/mailboxes/errors.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Forward } from '../forward.js';
import { confirmHome } from '../life/confirming.js';
import { NO_BODY } from '../life/messages.js';
import type { Tasks } from '../tasks.js';
import { prefixIn, prefixOf } from './fork-names.js';
import { StatesOfForks } from './forks.js';
import { Locks } from './locks.js';
import type { MapName } from './state-map.js';
import { StateStore } from './store.js';
import type { Write, Writer } from './write.js';

/** The names of a page fit into the smallest frame, and so do the refusals of a packed call. */
const NAMES_PER_PAGE = 40;
const MAX_REFUSAL = 180;

type Asked = Query<'state'>;

export class States {
  readonly #tasks: Tasks;
  readonly #store: StateStore;
  readonly #forks: StatesOfForks;
  readonly #locks = new Locks();
  /** A version that was not safe may mean another value at the next home, so an updater must name the home of its lock. */
  readonly #lockNames = new WeakMap<Home, string>();

  constructor(tasks: Tasks, forward: Forward) {
    this.#tasks = tasks;
    this.#store = new StateStore(tasks, forward);
    this.#forks = new StatesOfForks(this.#store, forward, () => this.#now);
    tasks.parts.add(
      { check: () => this.#locks.check(performance.now()) },
      { check: (now) => void (tasks.isRestored && this.#forks.check(now)) },
    );
    tasks.copyStates = (home, cut) => {
      this.#checkServed(home);
      return this.#forks.copyAtCut(home, cut);
    };
  }

  /** Throws, or rejects. */
  answer(query: Asked): StateAnswer | Promise<StateAnswer> {
    const { home } = this.#tasks.servedIndex(query.mailbox);
    const { fork, request } = query;
    if (fork === undefined) return this.#answer(home, query);
    const copying = this.#forks.copyAtFirstUse(home, query);
    if (copying !== undefined) return copying.then(() => this.answer(query));
    return this.#answer(home, {
      ...query,
      request: { ...request, name: prefixOf(fork) + (request.name ?? '') },
    });
  }

  #answer(home: Home, query: Asked): StateAnswer | Promise<StateAnswer> {
    const { action, receipts } = query.request;
    for (const receipt of receipts ?? []) this.#forget(home, receipt, query.from);
    if (action === 'set' || action === 'delete') return this.#write(home, query);
    if (action === 'write') return this.#writeAll(home, query);
    if (action === 'lock') return this.#lock(home, query);
    if (action === 'unlock') return this.#unlock(home, query);
    return action === 'forget' ? {} : this.#read(home, query);
  }

  /**
   * Each packed write gets the call's token and its index. The one receipt for them all has the token and their number.
   * Control characters separate these, because no token of a client has any.
   */
  async #writeAll(
    home: Home,
    { mailbox, holder, tenant, owner, from, task, tree, request, value: data }: Asked,
  ): Promise<StateAnswer> {
    const { name, token, writes = [] } = request;
    const refusals: { at: number; code: string; message: string }[] = [];
    let end = 0;
    const write = ({ key, ttl, encoding, size }: PackedWrite, at: number): Promise<unknown> => {
      const request = {
        action: size === undefined ? 'delete' : 'set',
        name,
        key,
        token: `${token}\t${at}`,
        ttl,
      } as const;
      end += size ?? 0;
      const value = size === undefined ? undefined : data!.subarray(end - size, end);
      const one = {
        op: 'state',
        mailbox,
        holder,
        tenant,
        owner,
        from,
        task,
        tree,
        request,
        encoding,
        value,
      } as const;
      return this.#write(home, one).catch((error: unknown) => {
        if (!(error instanceof FlowbusError) || isWorthRepeating(error)) throw error;
        refusals.push({ at, code: error.code, message: error.message.slice(0, MAX_REFUSAL) });
      });
    };
    await Promise.all(writes.map(write));
    return { to: mailbox, receipt: `${holder}${token}\n${writes.length}`, refusals };
  }

  #forget(home: Home, receipt: string, from: string): void {
    const [key, count] = receipt.split('\n');
    if (count === undefined) this.#store.forgetReceipt(home, key, from);
    for (let at = Math.min(Number(count), MAX_WRITES) - 1; at >= 0; at--)
      this.#store.forgetReceipt(home, `${key}\t${at}`, from);
  }

  get #now(): number {
    return this.#tasks.exchange.wall.now();
  }

  async #write(home: Home, query: Asked): Promise<StateAnswer> {
    const { holder, tenant, request, encoding, value: data } = query;
    const { name = '', key = '', token = '', ttl, ifVersion, lock } = request;
    const now = this.#now;
    // The lock can be freed already, because the next updater goes on only after this write has begun.
    if (lock !== undefined) this.#locks.free(lockIdOf(query), token, performance.now());
    const known = this.#store.find(home, { holder, token });
    const body = data === undefined ? undefined : { encoding: encoding!, data };
    if (known !== undefined) return this.#repeat(known, query, body);
    if (home.isUnserved) throw neverServed(query.mailbox);
    if (ifVersion !== undefined || body === undefined) {
      const head = this.#headOf(home, query);
      const holds = this.#holds(home, head, query);
      // An asker's deletion also removes the values that tasks have replaced.
      const hasPast = head?.state.by !== undefined && query.tree === undefined;
      if (!holds || (body === undefined && !head?.hasValue(now) && !hasPast)) {
        // An updater begins again, so it does not rely on this answer.
        if (lock === undefined) await this.#confirm(home, head);
        return holds ? {} : { outcome: 'conflict' };
      }
    }
    // Even a full store takes a deletion.
    const owner = body === undefined ? BUS_NAME : query.owner;
    const state = {
      holder,
      tenant,
      name,
      key,
      token,
      owner,
      version: 0,
      expiresAt: ttl === undefined ? undefined : now + ttl,
      isDeleted: body === undefined || undefined,
      isDurable: request.durable || undefined,
      task: request.durable ? query.task : undefined,
      by: query.tree && writerOf(query, this.#headOf(home, query)),
    };
    const payer = body === undefined || query.task !== undefined ? null : owner;
    const write = this.#store.write(home, state, body ?? NO_BODY, payer, now);
    write.from = query.from;
    await write.written;
    return { version: state.version, to: query.mailbox, receipt: write.key };
  }

  async #repeat(write: Write, query: Asked, body?: Body): Promise<StateAnswer> {
    const { state } = write;
    const { action, name, key, token, durable } = query.request;
    const isAlike =
      state.tenant === query.tenant &&
      state.name === name &&
      state.key === key &&
      (action === 'delete') === (state.isDeleted ?? false);
    // A replay may compute another value, and encryption gives other bytes each time.
    const mayDiffer = body === undefined || durable || isEncrypted(body.encoding, body.data);
    if (!isAlike || !(mayDiffer || isSameContent(write.body, body)))
      throw nameTaken(`The id ${token} stands for another write.`);
    const entry = write.shown(!state.isDeleted);
    await untilSafe(write);
    write.from = query.from;
    return { outcome: 'duplicate', entry, version: state.version, to: query.mailbox, receipt: write.key };
  }

  async #lock(home: Home, query: Asked): Promise<StateAnswer> {
    const { token = '' } = query.request;
    const known = this.#store.find(home, { holder: query.holder, token });
    if (known !== undefined) return this.#repeat(known, query);
    if (!(await this.#locks.take(lockIdOf(query), token, performance.now()))) return { outcome: 'busy' };
    this.#checkServed(home);
    const head = this.#headOf(home, query);
    const lock = this.#lockNames.getOrInsertComputed(home, () => randomUUID().slice(0, 13));
    return { lock, entry: head?.hasValue(this.#now) ? head.shown(true) : undefined };
  }

  /** The updater has thrown, perhaps because of the value that it got. Its error counts only if that value becomes safe. */
  async #unlock(home: Home, query: Asked): Promise<StateAnswer> {
    const head = this.#headOf(home, query);
    const holds = this.#holds(home, head, query);
    this.#locks.free(lockIdOf(query), query.request.token!, performance.now());
    if (!holds) return { outcome: 'conflict' };
    await this.#confirm(home, head);
    return {};
  }

  async #read(home: Home, query: Asked): Promise<StateAnswer> {
    const { request } = query;
    const name = mapNameOf(query);
    await this.#confirm(home, null);
    this.#checkServed(home);
    if (request.action === 'list') return this.#list(home, query);
    if (request.action === 'get') {
      const write = this.#store.slotOf(home, name, request.key!)?.current;
      return { entry: write?.hasValue(this.#now) ? write.shown(true) : undefined };
    }
    const map = request.watch
      ? this.#store.watch(home, name, this.#now)
      : this.#store.mapsOf(home, name)?.get(name.name);
    if (map === undefined) return { entries: [], cursor: '', hasMore: false, reset: true };
    const room = this.#tasks.exchange.settings.maxPayload - TASK_MARGIN;
    const page = map.page(request, room, this.#now);
    // Otherwise each deletion between two pages would make the reader begin again.
    if (page.hasMore) this.#store.watch(home, name, this.#now);
    if (page.entries!.length > 0 || page.reset || !mayWait(request)) return page;
    await new Promise<void>((resolve) => map.waiting!.set(resolve, this.#now + MAX_STATE_WAIT));
    this.#checkServed(home);
    return map.page({ ...request, cursor: page.cursor }, room, this.#now);
  }

  #list(home: Home, query: Asked): StateAnswer {
    const { cursor = '' } = query.request;
    const states: { name: string; entries: number }[] = [];
    const prefix = prefixOf(query.fork);
    const maps = this.#store.mapsOf(home, mapNameOf(query));
    for (const fullName of maps?.namesAfter(prefix + cursor) ?? []) {
      if (!fullName.startsWith(prefix) || states.length > NAMES_PER_PAGE) break;
      const { entries } = maps!.get(fullName)!;
      if (entries > 0 && prefixIn(fullName) === prefix)
        states.push({ name: fullName.slice(prefix.length), entries });
    }
    const hasMore = states.splice(NAMES_PER_PAGE).length > 0;
    return { states, cursor: states.at(-1)?.name ?? cursor, hasMore };
  }

  #headOf(home: Home, query: Asked): Write | null {
    return this.#store.slotOf(home, mapNameOf(query), query.request.key!)?.head ?? null;
  }

  #holds(home: Home, head: Write | null, { request: { ifVersion, lock } }: Asked): boolean {
    const version = head?.hasValue(this.#now) ? head.state.version : 0;
    return (ifVersion ?? version) === version && (lock === undefined || lock === this.#lockNames.get(home));
  }

  /** An answer that stores nothing must not rest on a write that may yet fail, or come from a home that was replaced. */
  async #confirm(home: Home, seen: Write | null): Promise<void> {
    if (seen !== null) await untilSafe(seen);
    if (home.notice.placement) await confirmHome(home);
  }

  #checkServed(home: Home): void {
    if (this.#tasks.servedIndex(home.notice.name).home !== home) throw notServedHere(home.notice.name);
  }
}

async function untilSafe(write: Write): Promise<void> {
  if (write.isAwaited) throw copyIsAway(write.home.notice.name);
  await write.written?.catch(({ message }: FlowbusError) => {
    throw new FlowbusError('MAILBOX_UNAVAILABLE', message);
  });
}

function writerOf({ tree, request }: Asked, head: Write | null): Writer {
  const { root, subtask } = tree!;
  const isFirst = head === null || (head.state.isDeleted && head.state.by === undefined);
  return {
    root,
    subtask,
    checkpoint: subtask === undefined ? request.checkpoint : undefined,
    follows: isFirst ? 0 : head.state.version,
    isUpdate: request.ifVersion !== undefined || undefined,
  };
}

function mapNameOf({ holder, tenant, request }: Asked): MapName {
  return { holder, tenant, name: request.name ?? '' };
}

function lockIdOf({ mailbox, holder, tenant = '', request: { name, key } }: Asked): string {
  return `${mailbox}\n${holder}\n${tenant}\n${name}\n${key}`;
}
