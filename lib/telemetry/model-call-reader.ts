/** Loads and unpacks the answer and the prompt of a model call, as both SDKs store them. Browsers load this file. */
import { MODEL, nameOfPrompt, PROMPT, type StoredPrompt, TOOL_STEP } from '../wire/checkpoint-names.js';
import { isEncrypted } from '../wire/encrypted.js';
import { Encoding } from '../wire/frame.js';
import type { TaskEvent } from '../wire/task.js';
import { fromBase64 } from '../wire/text.js';
import { type Message, messagesOf, type Part, parseJson, partsOfAnswer } from './model-messages.js';
import { type TaskApi, taskPath } from './task-api.js';

/** An event as the HTTP API gives it. */
export interface StoredEvent extends Pick<TaskEvent, 'n' | 'checkpoint'> {
  readonly data: unknown;
  readonly encoding?: 'base64' | undefined;
  readonly payload?: { readonly address: string; readonly size: number } | undefined;
}

export interface CallSource {
  readonly api: TaskApi;
  /** Loads a large payload. */
  download(address: string): Promise<Uint8Array>;
}

/** Why there is nothing to show. */
export type Absence = 'not stored' | 'hidden' | 'encrypted' | 'too large' | 'damaged';

export interface Answer {
  readonly parts: readonly Part[];
  /** Only the first `MAX_SHOWN_ANSWER` bytes were unpacked. */
  readonly isCut: boolean;
}

export interface Prompt {
  readonly messages: readonly Message[];
  readonly settings: string;
}

/** Bytes of an answer, packed or unpacked. */
export const MAX_SHOWN_ANSWER = 8 * 1024 * 1024;
/** Bytes of the prompts that one search may load, and characters of the request that they make. */
const MAX_PROMPTS = 24 * 1024 * 1024;
/** A search for a prompt reads this many pages of events at most. */
const MAX_PAGES = 200;
/** One slice unpacks to about 4 MiB at most. */
const SLICE = 4096;
/** Bytes of the line before an answer that are searched for its name. */
const MAX_HEAD = 4096;
const GZIP = 0x1f;
const NEWLINE = 10;
const LOST_PART = '(This part of the prompt is no longer stored.)';

const hasMark = (bytes: Uint8Array): boolean => isEncrypted(Encoding.bytes, bytes);

export function isEncryptedValue({ data, encoding }: Pick<StoredEvent, 'data' | 'encoding'>): boolean {
  return encoding === 'base64' && hasMark(fromBase64(String(data).slice(0, 12)) ?? new Uint8Array());
}

async function unpack(
  packed: Uint8Array,
  format: CompressionFormat,
  most: number = MAX_SHOWN_ANSWER,
): Promise<{ text: string; isCut: boolean }> {
  let at = 0;
  const slices = new ReadableStream<BufferSource>({
    pull(controller) {
      if (at >= packed.length) controller.close();
      else controller.enqueue(packed.slice(at, at + SLICE));
      at += SLICE;
    },
  });
  const reader = slices.pipeThrough(new DecompressionStream(format)).getReader();
  const decoder = new TextDecoder();
  let text = '';
  for (let left = most; left >= 0;) {
    const { value } = await reader.read();
    if (value === undefined) return { text, isCut: false };
    text += decoder.decode(value.subarray(0, left), { stream: true });
    left -= value.length;
  }
  reader.cancel().catch(() => undefined);
  return { text, isCut: true };
}

/** TypeScript stores a line of JSON and then the deflated body. Python gzips a line and the body together. */
export async function readAnswer(source: CallSource, event: StoredEvent): Promise<Answer | Absence> {
  const { checkpoint, payload, data } = event;
  if (!checkpoint?.name.startsWith(MODEL)) return 'not stored';
  if (data === '') return 'hidden';
  if (payload && payload.size > MAX_SHOWN_ANSWER) return 'too large';
  const value = payload ? await source.download(payload.address) : fromBase64(String(data));
  if (value === null) return 'damaged';
  if (hasMark(value)) return 'encrypted';
  const isOfPython = value[0] === GZIP;
  const unpacking = isOfPython
    ? unpack(value, 'gzip')
    : unpack(value.subarray(value.indexOf(NEWLINE) + 1), 'deflate');
  return unpacking.then(
    ({ text, isCut }) => ({
      parts: partsOfAnswer(isOfPython ? text.slice(text.indexOf('\n') + 1) : text),
      isCut,
    }),
    () => 'damaged',
  );
}

/** The name of a call's conversation, or else of the step around it. It is stored with the answer, so it needs the right to read that. */
export async function nameOfCall({ checkpoint, data, encoding }: StoredEvent): Promise<string | undefined> {
  const value = checkpoint?.name.startsWith(MODEL) && encoding ? fromBase64(String(data)) : null;
  if (!value || hasMark(value)) return undefined;
  const ofPython = async () => {
    const [head] = (await unpack(value, 'gzip', MAX_HEAD)).text.split('\n', 1);
    return parseJson(decodeURIComponent(head.split(';origin=')[1]));
  };
  const origin =
    value[0] === GZIP
      ? await ofPython().catch(() => undefined)
      : parseJson(new TextDecoder().decode(value.subarray(0, value.indexOf(NEWLINE))))?.[3];
  const name = origin?.name ?? origin?.step;
  return typeof name === 'string' && name !== '' ? name.replace(TOOL_STEP, '$1') : undefined;
}

const sizeOf = ({ payload, data }: StoredEvent): number => payload?.size ?? JSON.stringify(data).length;

/** The prompts before the event `n`, the latest first. Null if they are beyond the limits. */
async function promptsBefore(api: TaskApi, address: string, n: number): Promise<StoredEvent[] | null> {
  const prompts: StoredEvent[] = [];
  for (let [after, pages, size] = [0, 0, 0]; after < n - 1;) {
    if (++pages > MAX_PAGES) return null;
    const page = await api<{ steps: StoredEvent[]; after: number }>('GET', taskPath(address, '/steps'), {
      after,
      only: 'checkpoint',
    });
    for (const event of page.steps) {
      if (event.n >= n || !event.checkpoint?.name.startsWith(PROMPT)) continue;
      prompts.push(event);
      size += sizeOf(event);
    }
    if (size > MAX_PROMPTS) return null;
    if (page.after <= after) break;
    after = page.after;
  }
  return prompts.reverse();
}

async function openPrompt(source: CallSource, event: StoredEvent): Promise<StoredPrompt | Absence> {
  if (event.data === '') return 'hidden';
  const bytes = event.payload && (await source.download(event.payload.address));
  if (bytes ? hasMark(bytes) : isEncryptedValue(event)) return 'encrypted';
  const prompt = (bytes ? parseJson(new TextDecoder().decode(bytes)) : event.data)?.value;
  const isSound = prompt?.parts && Array.isArray(prompt.fields) && prompt.fields.every(Array.isArray);
  return isSound ? prompt : 'damaged';
}

/** `answer` is an event of the task with this address. */
export async function readPrompt(
  source: CallSource,
  address: string,
  answer: StoredEvent,
): Promise<Prompt | Absence> {
  if (!answer.checkpoint?.name.startsWith(MODEL)) return 'not stored';
  const prompts = await promptsBefore(source.api, address, answer.n);
  if (prompts === null) return 'too large';
  const name = nameOfPrompt(answer.checkpoint.name);
  const own = prompts.findIndex(({ checkpoint }) => checkpoint!.name === name);
  const prompt = own < 0 ? 'not stored' : await openPrompt(source, prompts[own]);
  if (typeof prompt === 'string') return prompt;
  const digests = prompt.fields.flatMap(([, some]) => some);
  const parts = new Map(Object.entries(prompt.parts));
  for (const event of prompts.slice(own + 1)) {
    if (digests.every((digest) => parts.has(digest))) break;
    const earlier = await openPrompt(source, event);
    if (typeof earlier !== 'string') for (const part of Object.entries(earlier.parts)) parts.set(...part);
  }
  // A request may repeat one part many times.
  if (digests.reduce((size, digest) => size + String(parts.get(digest)).length, 0) > MAX_PROMPTS)
    return 'too large';
  const partOf = (digest: string): unknown => (parts.has(digest) ? parseJson(parts.get(digest)!) : LOST_PART);
  const fields = prompt.fields.map(([field, some]) => [
    field,
    Array.isArray(some) ? some.map(partOf) : partOf(some as string),
  ]);
  return messagesOf(Object.fromEntries(fields));
}
