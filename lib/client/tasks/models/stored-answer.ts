/** A model's answer as the value of a checkpoint: a line of JSON, and then the compressed body. */
import { MODEL } from '../../../wire/checkpoint-names.js';
import { utf8 } from '../../../wire/text.js';
import { joined, pack, unpack } from '../../payloads/packing.js';
import { type Outline, shortDigestOf } from './outline.js';
import { type Json, parseJson } from './request.js';

/** What lets a replay find the answer after its request has changed. Release 0.2.0 stored none. */
export interface Origin {
  readonly outline: Outline;
  /** All enclosing steps, the innermost last. Release 0.3.0 did not store them. */
  readonly steps?: readonly string[];
  readonly callsTool: boolean;
  /** Those of `outline.tools` that it calls. */
  readonly called: readonly string[];
  /**
   * The other requests of its run that had no answer by then, by `requestOf`. Each has the status of an outage that it has
   * met, `BROKEN`, or else 0. An outage also stands under the `keyOf` of its request.
   */
  readonly unanswered: Readonly<Record<string, number>>;
  /** The steps of the answers that it has replaced. */
  readonly replaces: readonly number[];
}

/** Stands for the status of a request that got no whole response. */
export const BROKEN = 1;

/** Up to this size (bytes), a trip to the thread pool takes longer than the compression. */
const MAX_SYNC_COMPRESSION = 32 * 1024;
const NEWLINE = 10;
const TOOL_CALL = /"tool_calls":\s*\[\s*\{|"(function_call|tool_use)"[,}\s]|"(functionCall|toolUse)"/;

const decoder = new TextDecoder();
const zlibFor = (size: number) =>
  size <= MAX_SYNC_COMPRESSION ? globalThis.process?.getBuiltinModule?.('node:zlib') : undefined;

/** The part of a checkpoint's name that equal requests share, shortened. */
export function requestOf(name: string): string {
  return name.slice(MODEL.length, MODEL.length + 10);
}

export function callsTool(body: Uint8Array): boolean {
  return TOOL_CALL.test(decoder.decode(body));
}

export function toolsCalledIn(body: Uint8Array, { tools }: Outline): string[] {
  if (!callsTool(body)) return [];
  const names = new Set<string>();
  const visit = (value: Json): void => {
    if (typeof value !== 'object' || value === null) return;
    if (typeof value.name === 'string') names.add(shortDigestOf(value.name));
    // OpenAI's responses repeat all tools of the request.
    for (const key in value) if (key !== 'tools') visit(value[key]);
  };
  const text = decoder.decode(body);
  visit(parseJson(text) ?? text.match(/\{.*"name".*/g)?.map(parseJson));
  return tools.filter((tool) => names.has(tool));
}

export async function encodeAnswer(type: string, body: Uint8Array, origin: Origin): Promise<Uint8Array> {
  const packed = zlibFor(body.length)?.deflateSync(body) ?? (await pack(body));
  return joined([utf8(`${JSON.stringify([body.length, type, origin])}\n`), packed]);
}

/** The Python client stores its answers with gzip. They serve no TypeScript handler. */
export function isOfPython(value: Uint8Array): boolean {
  return value[0] === 0x1f;
}

export function decodeAnswer(value: Uint8Array): {
  type: string;
  origin: Origin | undefined;
  body(): Promise<Uint8Array>;
} {
  const end = value.indexOf(NEWLINE);
  const [size, type, origin] = JSON.parse(decoder.decode(value.subarray(0, end)));
  const packed = value.subarray(end + 1);
  const body = async () =>
    zlibFor(size)?.inflateSync(packed, { maxOutputLength: MAX_SYNC_COMPRESSION }) ?? unpack(packed, size);
  return { type, origin, body };
}
