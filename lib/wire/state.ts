/** The call for shared state. "Shared state" in docs/implementers/protocol.md has the rules. Browsers load this file. */
import { STATE } from './checkpoint-names.js';
import { MAX_AGENT_ID } from './control.js';
import type { Fields, Writable } from './fields.js';
import { Encoding } from './frame.js';
import { type Body, MAX_SLEEP, type Parent, TASK_MARGIN } from './task.js';
import { nameFrom, parentFrom, targetFrom, taskNameFrom, tenantFrom } from './task-parser.js';

export const STATE_ACTIONS = [
  'get',
  'set',
  'delete',
  'write',
  'lock',
  'unlock',
  'read',
  'list',
  'forget',
] as const;
export type StateAction = (typeof STATE_ACTIONS)[number];

/** The longest wait of a `lock`, or of a `read` with `watch`, before the broker answers (ms). */
export const MAX_STATE_WAIT = 5000;
/** The receipts of one `forget`. They fit into the smallest frame. */
export const MAX_RECEIPTS = 64;
/** The entries of one `write`. */
export const MAX_WRITES = 64;
/** Bytes. */
const MAX_KEY = 512;
const MAX_RECEIPT = 200;

/** An answer has its values as base64, and must fit into a frame. */
export function largestValue(maxPayload: number): number {
  return Math.floor(((maxPayload - TASK_MARGIN) * 3) / 4);
}

/** The place of a call's states. It has `to`, `parent` or `task`. */
export interface StatePlace {
  /** The caller's own states in this mailbox. An admin may name another `owner`. */
  readonly to?: string | undefined;
  readonly tenant?: string | undefined;
  readonly owner?: string | undefined;
  /** Those of the task that the caller works on. */
  readonly parent?: Parent | undefined;
  /** Those of this task, for the asker of its root and for admins. */
  readonly task?: string | undefined;
}

/** One of the writes that the action `write` packs. Their values follow each other in its body. A deletion has no `size`. */
export interface PackedWrite {
  readonly key: string;
  readonly ttl?: number | undefined;
  readonly encoding?: Encoding | undefined;
  readonly size?: number | undefined;
}

export interface StateRequest {
  readonly action: StateAction;
  readonly name?: string | undefined;
  readonly key?: string | undefined;
  /** Names a write. Its message stays as a receipt, so that a repeat changes nothing. */
  readonly token?: string | undefined;
  /** A replay may repeat the write, so its receipt lasts longer. */
  readonly durable?: boolean | undefined;
  /** The checkpoint that will record a durable write, see `nameAfterRetry`. A fork undoes the write unless it has that. */
  readonly checkpoint?: string | undefined;
  readonly ttl?: number | undefined;
  /** The write counts only if the entry has this version. 0 means that there is none. */
  readonly ifVersion?: number | undefined;
  /** From the answer to `lock`. */
  readonly lock?: string | undefined;
  readonly prefix?: string | undefined;
  readonly cursor?: string | undefined;
  /** A `read` with a cursor waits for a change. */
  readonly watch?: boolean | undefined;
  readonly writes?: readonly PackedWrite[] | undefined;
  /** The writes that nobody will repeat. Any call with `to` may bring some, and `forget` brings nothing else. */
  readonly receipts?: readonly string[] | undefined;
}

export interface StateCall extends StatePlace, StateRequest {
  readonly call: 'state';
  readonly body?: Body | undefined;
}

export interface StoredEntry {
  readonly key: string;
  /** Grows with each write. */
  readonly version: number;
  /** A deleted or expired entry has neither. `base64` is the value. */
  readonly encoding?: Encoding | undefined;
  readonly base64?: string | undefined;
  readonly expiresAt?: number | undefined;
}

export interface StateSummary {
  readonly name: string;
  readonly entries: number;
}

export interface StateAnswer {
  /** For a write: `duplicate`, or `conflict` if its condition has failed. For `lock`: `duplicate`, or `busy`. */
  readonly outcome?: 'duplicate' | 'conflict' | 'busy' | undefined;
  /** For `get` and `lock`, if the key has a value. For a duplicate, the entry that the first call wrote. */
  readonly entry?: StoredEntry | undefined;
  readonly lock?: string | undefined;
  /** For a write: its version, and what `forget` needs. */
  readonly version?: number | undefined;
  readonly to?: string | undefined;
  readonly receipt?: string | undefined;
  /** For `write`: those of its writes that were refused, by their index. All other writes are safe. */
  readonly refusals?: readonly { at: number; code: string; message: string }[] | undefined;
  /** For `read`. With `reset`, it begins again with the present entries. */
  readonly entries?: readonly StoredEntry[] | undefined;
  readonly reset?: boolean | undefined;
  /** For `list`. */
  readonly states?: readonly StateSummary[] | undefined;
  /** For `read` and `list`. With `hasMore`, the next page is ready. */
  readonly cursor?: string | undefined;
  readonly hasMore?: boolean | undefined;
}

export const stateNameFrom = (f: Fields): string => nameFrom(f, 'name');
export const stateKeyFrom = (f: Fields): string => nameFrom(f, 'key', MAX_KEY);
export const prefixFrom = (f: Fields): string | undefined =>
  (f.any('prefix') ?? '') === '' ? undefined : nameFrom(f, 'prefix', MAX_KEY);
export const ttlFrom = (f: Fields): number | undefined => f.integerOrNull('ttl', 1, MAX_SLEEP) ?? undefined;

export function stateCallFrom(f: Fields, body?: Body): StateCall {
  const action = f.oneOf('action', STATE_ACTIONS);
  const call: Writable<StateCall> = { call: 'state', action };
  readPlace(f, call);
  if (f.any('receipts') !== undefined) call.receipts = f.texts('receipts', MAX_RECEIPTS, 1, MAX_RECEIPT);
  if (action === 'forget') return call;
  if (action !== 'list') call.name = stateNameFrom(f);
  if (action === 'read' || action === 'list') {
    call.cursor = f.textOrNull('cursor', 0, MAX_KEY) ?? undefined;
    call.prefix = prefixFrom(f);
    call.watch = f.booleanOrNull('watch') ?? undefined;
    return call;
  }
  if (action === 'write') {
    call.token = nameFrom(f, 'token');
    call.writes = f.objects('writes', MAX_WRITES, packedWriteFrom);
    call.body = body;
    if (call.writes.reduce((sum, { size = 0 }) => sum + size, 0) !== body?.data.length)
      f.refuse('data', 'the values of all writes');
    return call;
  }
  call.key = stateKeyFrom(f);
  if (action === 'get') return call;
  call.token = nameFrom(f, 'token');
  call.durable = f.booleanOrNull('durable') ?? undefined;
  call.checkpoint = f.textOrNull('checkpoint', 1, MAX_KEY) ?? undefined;
  call.ifVersion = f.integerOrNull('ifVersion', 0, Number.MAX_SAFE_INTEGER) ?? undefined;
  call.lock = f.textOrNull('lock', 1, MAX_KEY) ?? undefined;
  if (action !== 'set') return call;
  call.ttl = ttlFrom(f);
  call.body = body ?? f.refuse('data', 'given');
  return call;
}

function packedWriteFrom(f: Fields): PackedWrite {
  const size = f.integerOrNull('size', 0, Number.MAX_SAFE_INTEGER) ?? undefined;
  const encoding = f.integer('encoding', Encoding.bytes, Encoding.avro, Encoding.bytes) as Encoding;
  return { key: stateKeyFrom(f), ttl: ttlFrom(f), encoding, size };
}

function readPlace(f: Fields, place: Writable<StatePlace>): void {
  const has = (name: string): boolean => (f.any(name) ?? null) !== null;
  if (!has('parent') && !has('task')) {
    place.to = targetFrom(f);
    place.tenant = has('tenant') ? tenantFrom(f) : undefined;
    place.owner = f.textOrNull('owner', 1, MAX_AGENT_ID) ?? undefined;
    return;
  }
  for (const name of ['to', 'tenant', 'owner']) if (has(name)) f.refuse(name, 'absent if a task is given');
  if (has('parent')) place.parent = parentFrom(f);
  else place.task = taskNameFrom(f);
}

/** A name may come again after a fresh retry. `freshAt` is the number of the last such retry, or 0. */
export function nameAfterRetry(freshAt: number, checkpoint: string): string {
  return `${freshAt} ${checkpoint}`;
}

export function isStateWrite(checkpoint: string): boolean {
  return ['set', 'update', 'delete'].some((verb) => checkpoint.startsWith(`${STATE}${verb} `));
}

export function mayWait({ action, watch, cursor }: StateRequest): boolean {
  return action === 'lock' || (watch === true && cursor !== undefined);
}

export function isWrite({ action }: StateRequest): boolean {
  return action === 'set' || action === 'delete' || action === 'write';
}
