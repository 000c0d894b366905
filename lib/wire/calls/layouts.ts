/**
 * The order of the fields in a compact call. Other releases read these bytes, and clean-ups store them, so a layout never
 * changes. `rare` is one text of JSON with all other rows of the call's table, which is where a new row travels. Browsers
 * load this file, so it must not import from Node.
 */
import { NUMBERED_KINDS, packCheckpoint, unpackCheckpoint } from '../compact-record.js';
import type { Encoding } from '../frame.js';
import type { Packer, Unpacker } from '../packing.js';
import type { Retry } from '../retry.js';
import { briefBytes } from '../slab.js';
import type { Body, Checkpoint, Parent, TaskEventKind } from '../task.js';
import type { AskCall, EventCall, ReadCall } from './tasks.js';

export type Allocate = (size: number) => Uint8Array;

interface Codec<T> {
  pack(out: Packer, value: T | undefined): void;
  unpack(from: Unpacker): T | undefined;
}

type Layout<Call> = { readonly [Name in keyof Call]?: Codec<Call[Name]> } & { readonly rare: Codec<object> };

const KINDS_OF_CALLS = [...NUMBERED_KINDS, 'wake', 'fork'] as const;

const text: Codec<string> = { pack: (out, value) => out.text(value), unpack: (from) => from.text() };
/** A text that often repeats. */
const name: Codec<string> = { pack: text.pack, unpack: (from) => from.name() };
const number: Codec<number> = { pack: (out, value) => out.number(value), unpack: (from) => from.number() };
const flag: Codec<boolean> = { pack: (out, value) => out.flag(value), unpack: (from) => from.flag() };
const rare: Codec<object> = { pack: (out, value) => out.json(value), unpack: (from) => from.json() };
const body: Codec<Body> = { pack: packBody, unpack: (from) => unpackBody(from, briefBytes) };
const checkpoint: Codec<Checkpoint> = { pack: packCheckpoint, unpack: unpackCheckpoint };

const texts: Codec<Readonly<Record<string, string>>> = {
  pack: (out, value) => out.texts(value),
  unpack: (from) => from.texts(),
};

const kind: Codec<EventCall['kind']> = {
  pack: (out, value) => out.choice(KINDS_OF_CALLS, value),
  unpack: (from) => from.choice(KINDS_OF_CALLS) as EventCall['kind'],
};

const only: Codec<readonly TaskEventKind[]> = {
  pack(out, kinds) {
    out.number(kinds?.length);
    if (kinds !== undefined) for (const one of kinds) out.choice(NUMBERED_KINDS, one);
  },
  unpack(from) {
    const count = from.number();
    if (count === undefined) return undefined;
    const kinds: TaskEventKind[] = [];
    while (kinds.length < count) kinds.push(from.choice(NUMBERED_KINDS)!);
    return kinds;
  },
};

const parent: Codec<Parent> = {
  pack(out, value) {
    out.text(value?.task);
    if (value !== undefined) out.text(value.run);
  },
  unpack(from) {
    const task = from.name();
    return task === undefined ? undefined : { task, run: from.name()! };
  },
};

const retry: Codec<Retry> = {
  pack(out, value) {
    out.flag(value !== undefined);
    if (value === undefined) return;
    out.number(value.maxAttempts);
    out.number(value.base);
    out.number(value.cap);
  },
  unpack: (from) => from.flag() && { maxAttempts: from.number(), base: from.number(), cap: from.number() },
};

export const LAYOUTS: { ask: Layout<AskCall>; read: Layout<ReadCall>; step: Layout<EventCall> } = {
  ask: {
    ...{ to: name, id: text, lane: number, key: text, delay: number, deadline: number, conversation: text },
    ...{ labels: texts, tenant: name, headers: texts, traceparent: text, retry, waitForWorker: flag },
    ...{ parent, body, rare },
  },
  read: {
    ...{ rare, task: text, after: number, only, wait: number, follow: flag, live: flag, patient: flag },
    ...{ tag: number, run: name, parent },
  },
  step: {
    ...{ rare, task: text, kind, run: name, seq: number, token: text, textEnd: number, onDemand: flag },
    ...{ brief: flag, durable: flag, checkpoint, parent, body },
  },
};

export function packBody(out: Packer, body: Body | undefined): void {
  out.number(body?.encoding);
  if (body === undefined) return;
  out.text(body.signature);
  out.data(body.data);
}

export function unpackBody(from: Unpacker, allocate: Allocate): Body | undefined {
  const encoding = from.number() as Encoding | undefined;
  if (encoding === undefined) return undefined;
  const signature = from.text();
  const data = from.data(allocate);
  return signature === undefined ? { encoding, data } : { encoding, data, signature };
}
