/** Shared state, for askers and handlers. See docs/guides/state.md. */
import { FlowbusError } from '../../errors.js';
import { isEncrypted } from '../../wire/encrypted.js';
import { Fields, type Writable } from '../../wire/fields.js';
import { ENCODING_NAMES } from '../../wire/frame.js';
import {
  prefixFrom,
  type StateAnswer,
  type StateCall,
  type StatePlace,
  type StoredEntry,
  stateKeyFrom,
  stateNameFrom,
  ttlFrom,
} from '../../wire/state.js';
import type { Body } from '../../wire/task.js';
import { fromBase64, toBase64 } from '../../wire/text.js';
import { checkSignal } from '../aborting.js';
import { badOption, checkCallOptions } from '../checks.js';
import { contextOfEntry, type Encryption } from '../encryption/encryption.js';
import { encodeBody, type Payload } from '../payload.js';
import { exactDataOf } from './bodies.js';

/** Options of `task.state()`. */
export interface StateOptions {
  /** Accepts unencrypted values although the agent encrypts, such as those set over HTTP. */
  plain?: boolean | undefined;
}

/** Options of `agent.state()`. */
export interface AskerStateOptions extends StateOptions {
  /** The tenant of the tasks that share the state. */
  tenant?: string | undefined;
}

/** Options of `state.set()` and `state.update()`. */
export interface EntryOptions {
  /** Milliseconds after which the entry is deleted, at most a year. Without it, the entry stays. */
  ttl?: number | undefined;
}

/** What `state.watch()` gives. */
export interface StateChange<T = unknown> {
  readonly key: string;
  /** Undefined if the entry was deleted, or has expired. */
  readonly value: T | undefined;
}

type Value = Pick<StoredEntry, 'encoding' | 'base64'>;

/** Internal: one call of a `SharedState`. A write has the same `token` in each repeat and replay. */
export interface Operation {
  readonly token: string;
  /** Only in a durable handler. */
  readonly checkpoint?: string;
  send(call: StateCall): Promise<StateAnswer>;
}

type Work<T> = (operation: Operation) => Promise<T>;

/** Internal: how an asker, or a handler, reaches its states. */
export interface StateLine {
  readonly place: StatePlace;
  readonly encryption: Encryption;
  /** `what`, and the `value` of a `set`, tell the operation from others in a replay. The result of `work` must be plain data. */
  run<T>(verb: string, what: string, work: Work<T>, value?: Uint8Array): Promise<T>;
  /** Sends a read of a watcher. */
  poll(call: StateCall, signal: AbortSignal | undefined): Promise<StateAnswer>;
}

/**
 * A named map that a tree of tasks shares with its asker. A value is text, JSON or bytes. In a durable handler each call is
 * a checkpoint, and each write is applied once. Writes reject with STATE_FULL or PAYLOAD_TOO_LARGE.
 */
export class SharedState<Values = unknown> {
  readonly name: string;
  readonly #line: StateLine;
  readonly #acceptsPlain: boolean;

  /** Internal. */
  constructor(line: StateLine, name: string, { plain = false }: StateOptions) {
    if (typeof plain !== 'boolean') throw badOption('plain', plain, 'true or false');
    this.name = stateNameFrom(fieldsOf({ name }));
    this.#line = line;
    this.#acceptsPlain = plain || !line.encryption.encrypts;
  }

  /** Undefined if there is no such entry. */
  async get<T = Values>(key: string): Promise<T | undefined> {
    const call = this.#callOf('get', key);
    return this.#decode(key, await this.#run('get', key, async ({ send }) => (await send(call)).entry));
  }

  /** Resolves when the value is safe. */
  async set(key: string, value: Values & Payload, options?: EntryOptions): Promise<void> {
    const call = this.#callOf('set', key, options);
    const plain = plainOf(value);
    call.body = this.#encrypt(key, plain);
    await this.#write(call, plain.data);
  }

  /** Does nothing if there is no such entry. */
  async delete(key: string): Promise<void> {
    await this.#write(this.#callOf('delete', key));
  }

  /**
   * Replaces the value with what `change` makes of it, and resolves with that. No update is lost, however many run at once.
   * `change` may be called again, so it should be quick and have no effects. If it throws, the entry stays as it is.
   */
  async update<T = Values>(
    key: string,
    change: (old: T | undefined) => T | PromiseLike<T>,
    options?: EntryOptions,
  ): Promise<T> {
    const { ttl } = this.#callOf('set', key, options);
    if (typeof change !== 'function') throw badOption('The change', change, 'a function of the old value');
    const written = await this.#run('update', key, async ({ token, checkpoint, send }): Promise<Value> => {
      const durable = checkpoint !== undefined || undefined;
      const callOf = (action: StateCall['action'], fields?: object): StateCall =>
        Object.assign(this.#callOf(action), { key, token, durable, checkpoint }, fields);
      for (;;) {
        const { outcome, entry, lock } = await send(callOf('lock'));
        if (outcome === 'duplicate') return entry!;
        if (outcome === 'busy') continue;
        const ifVersion = entry?.version ?? 0;
        let body: Body;
        try {
          body = this.#encrypt(key, plainOf((await change(this.#decode(key, entry))) as Payload));
        } catch (error) {
          if ((await send(callOf('unlock', { ifVersion, lock }))).outcome === 'conflict') continue;
          throw error;
        }
        const answer = await send(callOf('set', { ifVersion, lock, ttl, body }));
        if (answer.outcome !== 'conflict')
          return answer.entry ?? { encoding: body.encoding, base64: toBase64(body.data) };
      }
    });
    return this.#decode(key, written) as T;
  }

  /** The entries whose keys begin with `prefix`, as they were at one moment, in the order of their keys. */
  async entries<T = Values>(prefix = ''): Promise<Map<string, T>> {
    prefixFrom(fieldsOf({ prefix }));
    const entries = await this.#run('entries', prefix, async ({ send }) => {
      const found = new Map<string, StoredEntry>();
      for (let page: StateAnswer = { hasMore: true }; page.hasMore;) {
        page = await send({ ...this.#callOf('read'), prefix, cursor: page.cursor });
        if (page.reset) found.clear();
        for (const entry of page.entries!) found.set(entry.key, entry);
      }
      return [...found.values()].filter(({ base64 }) => base64 !== undefined);
    });
    entries.sort((a, b) => (a.key < b.key ? -1 : 1));
    return new Map(entries.map((entry) => [entry.key, this.#decode(entry.key, entry) as T]));
  }

  /**
   * Gives the present entries, and then each change in order. A watcher that has fallen far behind, or has had a break, gets
   * the latest value of each key that has changed. `signal` ends the loop. A durable handler may watch only inside a step.
   */
  async *watch<T = Values>(
    prefix = '',
    options: { signal?: AbortSignal | undefined } = {},
  ): AsyncGenerator<StateChange<T>, void, undefined> {
    prefixFrom(fieldsOf({ prefix }));
    checkCallOptions(options, ['signal']);
    const { signal } = options;
    if (signal !== undefined) checkSignal(signal);
    const versions = new Map<string, number>();
    /** After a reset: the keys that the broker has not named again. */
    let unseen = new Set<string>();
    for (let page: StateAnswer = {}; !signal?.aborted;) {
      const call = { ...this.#callOf('read'), prefix, cursor: page.cursor, watch: !page.hasMore };
      page = await this.#line.poll(call, signal).catch((error: unknown) => {
        if (!signal?.aborted) throw error;
        return { entries: [], hasMore: true };
      });
      if (page.reset) unseen = new Set(versions.keys());
      for (const entry of page.entries!) {
        const { key, version, base64 } = entry;
        unseen.delete(key);
        if (base64 === undefined ? !versions.delete(key) : versions.get(key) === version) continue;
        if (base64 !== undefined) versions.set(key, version);
        yield { key, value: this.#decode(key, entry) };
      }
      if (page.hasMore) continue;
      for (const key of unseen) if (versions.delete(key)) yield { key, value: undefined };
      unseen.clear();
    }
  }

  #write(call: Writable<StateCall>, value?: Uint8Array): Promise<void> {
    const work: Work<void> = async ({ token, checkpoint, send }) => {
      call.token = token;
      call.durable = checkpoint !== undefined || undefined;
      call.checkpoint = checkpoint;
      await send(call);
    };
    return this.#run(call.action, call.key!, work, value);
  }

  #run<T>(verb: string, key: string, work: Work<T>, value?: Uint8Array): Promise<T> {
    return this.#line.run(verb, `${this.name}: ${key}`, work, value);
  }

  #callOf(
    action: StateCall['action'],
    ...given: [key?: string, options?: EntryOptions | undefined]
  ): Writable<StateCall> {
    const { to, tenant, parent, task } = this.#line.place;
    const [key, options] = given;
    if (given.length > 0) stateKeyFrom(fieldsOf({ key }));
    if (options !== undefined) checkCallOptions(options, ['ttl']);
    const ttl = options && ttlFrom(fieldsOf(options));
    return { call: 'state', action, to, tenant, parent, task, name: this.name, key, ttl };
  }

  #encrypt(key: string, plain: Body): Body {
    return this.#line.encryption.encrypt(plain, contextOfEntry(this.name, key));
  }

  #decode<T>(key: string, value: Value | undefined): T | undefined {
    if (value?.base64 === undefined) return undefined;
    let body = { encoding: value.encoding!, data: fromBase64(value.base64)! };
    if (isEncrypted(body.encoding, body.data))
      body = this.#line.encryption.decrypt(body.data, contextOfEntry(this.name, key));
    else if (!this.#acceptsPlain)
      throw new FlowbusError(
        'FORBIDDEN',
        `This agent encrypts, but the entry ${key} of the state ${this.name} is not encrypted. Accept it with plain: true.`,
      );
    return (exactDataOf({ encoding: ENCODING_NAMES[body.encoding], payload: body.data }) ??
      nullOrBytes(body)) as T;
  }
}

function plainOf(value: Payload): Body {
  if (value === undefined)
    throw badOption('The value', value, 'text, JSON or bytes. To remove an entry, delete it');
  const { encoding, data } = encodeBody(value);
  return { encoding, data };
}

/** Empty bytes are a value too. */
function nullOrBytes({ data }: Body): Uint8Array | null {
  return data.length === 0 ? data : null;
}

function fieldsOf(values: object): Fields {
  return new Fields(values, 'BAD_OPTION', 'state');
}
