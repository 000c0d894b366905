/** The records that carry calls about tasks between engines and between nodes, in the compact encoding. */
import {
  packAnswer,
  packBody,
  packCall,
  unpackAnswer,
  unpackBody,
  unpackCall,
} from '../../../lib/wire/compact-calls.js';
import { Packer, Unpacker } from '../../../lib/wire/packing.js';
import { briefBytes } from '../../../lib/wire/slab.js';
import type { TaskAnswer } from '../../../lib/wire/task.js';
import { MAX_RECORD } from '../../base/links/links.js';
import type { CarriedPart, Part, PartRange } from './queries/payloads.js';
import type { Caller, Lineage, PiecesQuery, TaskQuery } from './task-query.js';

export interface TaskEnvelope {
  /** The other node: the destination on the way to the gateway, and the origin on the way from it. */
  readonly node: string | null;
  /** The slot of the calling shard, and its reference for the call. */
  readonly slot: number;
  readonly ref: number;
}

/** `count` is the number of earlier answers to the call. It shows the caller when a link has lost one. */
export type TaskContent =
  | { readonly t: 'call'; readonly query: TaskQuery }
  | { readonly t: 'write'; readonly query: PiecesQuery }
  /** The caller wants no further answers. */
  | { readonly t: 'stop' }
  | { readonly t: 'answer'; readonly count: number; readonly answer: TaskAnswer }
  | { readonly t: 'pieces'; readonly count: number; readonly packed: Uint8Array }
  | { readonly t: 'failed'; readonly code: string; readonly message: string }
  /** A part of the payload of the call that follows. */
  | ({ readonly t: 'carry'; readonly mailbox: string } & CarriedPart)
  /** Asks for a range of a payload in a mailbox. The replies are its parts, in order. */
  | ({ readonly t: 'fetch'; readonly mailbox: string } & PartRange)
  | { readonly t: 'part'; readonly offset: number; readonly part: Part };

export interface TaskMessage extends TaskEnvelope {
  readonly content: TaskContent;
}

/** The margin leaves room for the name of another node. */
const MAX_TASK_RECORD = MAX_RECORD - 1024;
const CONTENTS = ['call', 'write', 'stop', 'answer', 'pieces', 'failed', 'carry', 'fetch', 'part'] as const;
const ADMINS = ['read', 'change'] as const;

/** Returns each body as a view of the record, where `Unpacker` makes a copy. */
class Viewer extends Unpacker {
  override data(): Uint8Array {
    return this.view();
  }
}

const packer = new Packer();
const viewer = new Viewer();
const unpacker = new Unpacker();

/** Returns null if the message does not fit into a record. The bytes are valid until the next call. */
export function encodeTaskMessage({ node, slot, ref, content }: TaskMessage): Uint8Array | null {
  const out = packer.reset();
  out.text(node);
  out.number(slot);
  out.number(ref);
  packContent(out, content);
  return out.at > MAX_TASK_RECORD ? null : out.packed;
}

/** Only the data of a `carry` or a `part` is a view of `b`. */
export function decodeTaskMessage(b: Uint8Array, start: number, end: number): TaskMessage {
  return unpackMessage(unpacker.open(b, start, end));
}

/** Like `decodeTaskMessage`, but the bodies are views of `b`. */
export function viewTaskMessage(b: Uint8Array, start: number, end: number): TaskMessage {
  return unpackMessage(viewer.open(b, start, end));
}

/** Reads only the field `node` of a record. */
export function nodeOfTaskRecord(b: Uint8Array, start: number, end: number): string | null {
  return viewer.open(b, start, end).name() ?? null;
}

/** Copies a record with another `node`, without decoding the rest. The result is like that of `encodeTaskMessage`. */
export function readdressed(
  node: string | null,
  b: Uint8Array,
  start: number,
  end: number,
): Uint8Array | null {
  viewer.open(b, start, end).name();
  const out = packer.reset();
  out.text(node);
  out.appendRange(b, viewer.at, end);
  return out.at > MAX_TASK_RECORD ? null : out.packed;
}

function unpackMessage(from: Unpacker): TaskMessage {
  return {
    node: from.name() ?? null,
    slot: from.number()!,
    ref: from.number()!,
    content: unpackContent(from),
  };
}

function packContent(out: Packer, content: TaskContent): void {
  out.choice(CONTENTS, content.t);
  if (content.t === 'call' || content.t === 'write') {
    out.text(content.query.mailbox);
    packCaller(out, content.query.caller);
  }
  if (content.t === 'call') {
    packCall(out, content.query.call);
    out.number(content.query.room);
  } else if (content.t === 'write') packBody(out, content.query.call.body);
  else if (content.t === 'answer') {
    out.number(content.count);
    packAnswer(out, content.answer);
  } else if (content.t === 'pieces') {
    out.number(content.count);
    out.data(content.packed);
  } else if (content.t === 'failed') {
    out.text(content.code);
    out.text(content.message);
  } else if (content.t === 'carry' || content.t === 'fetch') {
    out.text(content.mailbox);
    out.text(content.secret);
    out.number(content.length);
    out.number(content.offset);
    if (content.t === 'carry') out.data(content.data);
    else out.number(content.partSize);
  } else if (content.t === 'part') {
    const { info, readers, data } = content.part;
    out.number(content.offset);
    out.json({ info, readers });
    out.data(data);
  }
}

function unpackContent(from: Unpacker): TaskContent {
  const t = from.choice(CONTENTS)!;
  if (t === 'stop') return { t };
  if (t === 'answer') return { t, count: from.number()!, answer: unpackAnswer(from, briefBytes) };
  if (t === 'pieces') return { t, count: from.number()!, packed: from.data(briefBytes) };
  if (t === 'failed') return { t, code: from.name()!, message: from.text()! };
  if (t === 'part') {
    const offset = from.number()!;
    return { t, offset, part: { ...(from.json<Part>() as Part), data: from.view() } };
  }
  const mailbox = from.name()!;
  if (t === 'carry' || t === 'fetch') {
    const range = { mailbox, secret: from.text()!, length: from.number()!, offset: from.number()! };
    return t === 'fetch' ? { t, ...range, partSize: from.number()! } : { t, ...range, data: from.view() };
  }
  const caller = unpackCaller(from);
  if (t === 'call') return { t, query: { mailbox, caller, call: unpackCall(from), room: from.number()! } };
  const call = { call: 'pieces', to: mailbox, body: unpackBody(from, briefBytes)! } as const;
  return { t, query: { mailbox, caller, call } };
}

function packCaller(out: Packer, caller: Caller): void {
  const { parent, link, charge, news, awaits, isLate, overBudget, isShutOut, cleanUp } = caller;
  const { owner, address, resumes, resumptions, failedSteps, elsewhere, sticky } = caller;
  const hasRare =
    (link ?? charge ?? news ?? awaits ?? isLate ?? overBudget ?? isShutOut ?? cleanUp) !== undefined ||
    (owner ?? address ?? resumes ?? resumptions ?? failedSteps ?? elsewhere ?? sticky) !== undefined;
  out.json(
    hasRare
      ? {
          owner,
          address,
          link,
          charge,
          news,
          awaits,
          isLate,
          overBudget,
          isShutOut,
          cleanUp,
          resumes,
          resumptions,
          failedSteps,
          elsewhere,
          sticky,
        }
      : null,
  );
  out.text(caller.name);
  out.choice(ADMINS, caller.admin);
  out.text(parent?.address);
  if (parent === undefined) return;
  out.number(parent.depth);
  out.number(parent.round);
  out.flag(parent.isDurable);
  out.number(parent.createdAt);
  packLineage(out, parent.lineage);
}

function unpackCaller(from: Unpacker): Caller {
  const rare = from.json<Caller>();
  return {
    name: from.name()!,
    admin: from.choice(ADMINS),
    parent: unpackParent(from),
    owner: rare?.owner,
    address: rare?.address,
    link: rare?.link,
    charge: rare?.charge,
    news: rare?.news,
    awaits: rare?.awaits,
    isLate: rare?.isLate,
    overBudget: rare?.overBudget,
    isShutOut: rare?.isShutOut,
    cleanUp: rare?.cleanUp,
    resumes: rare?.resumes,
    resumptions: rare?.resumptions,
    failedSteps: rare?.failedSteps,
    elsewhere: rare?.elsewhere,
    sticky: rare?.sticky,
  } satisfies Record<keyof Caller, unknown>;
}

function unpackParent(from: Unpacker): Caller['parent'] {
  const address = from.name();
  if (address === undefined) return undefined;
  return {
    address,
    depth: from.number()!,
    round: from.number(),
    isDurable: from.flag(),
    createdAt: from.number(),
    lineage: unpackLineage(from),
  };
}

/** Marks store these bytes too, so no field may move. */
export function packLineage(out: Packer, lineage: Lineage | undefined): void {
  out.flag(lineage !== undefined);
  if (lineage === undefined) return;
  out.text(lineage.account);
  out.flag(lineage.hasBudget);
  out.text(lineage.asker);
}

export function unpackLineage(from: Unpacker): Lineage | undefined {
  return from.flag() && { account: from.text(), hasBudget: from.flag(), asker: from.name() };
}

/** Whether the home expects that the caller wants more after this reply. */
export function staysOpen(content: TaskContent): boolean {
  return content.t === 'pieces' || (content.t === 'answer' && content.answer.more === true);
}

/** A gateway replies with this to a call that it cannot pass on. The caller knows a better text. */
export const UNREACHABLE: TaskContent = { t: 'failed', code: 'MAILBOX_UNAVAILABLE', message: '' };
