/**
 * Maps the parts of an A2A message to a payload, and back.
 *
 *   one text part                      text
 *   one data part                      JSON
 *   one file without a name or type    bytes
 *   anything else                      JSON of the form `{ parts: [...] }`
 *
 * Those parts look as in A2A 1.0: `{ text }`, `{ data }`, `{ url }` or `{ raw }` with base64. Each may have a
 * `filename`, a `mediaType` and `metadata`. So a worker reads and returns files without a library.
 *
 * With `role: 'ROLE_AGENT'` beside its parts, a worker's result is a message, which may stand in place of the task.
 */
import type { Part } from '@a2a-js/sdk';
import { z } from 'zod';
import { EncodedPayload } from '../../lib/client/payload.js';
import { Encoding } from '../../lib/wire/frame.js';
import { exceedsJsonLimits } from './json-limits.js';

/** A2A cannot name the message that another one answers. So a question has its number in this metadata, and its answer repeats that. */
export const QUESTION_KEY = 'flowbus.question';

/** A payload as the bus delivers it. A message, a running task, a result and a question all fit. */
export interface Content {
  readonly encoding: string;
  readonly payload: Uint8Array;
}

const ANY_BYTES = 'application/octet-stream';
const AGENT = 'ROLE_AGENT';

const about = {
  filename: z.string().optional(),
  mediaType: z.string().optional(),
  metadata: z.record(z.string(), z.unknown()).optional(),
};
/** Strict, so that other data with a field `parts` stays data. */
const Wrapped = z.strictObject({
  role: z.literal(AGENT).optional(),
  parts: z.array(
    z.union([
      z.strictObject({ text: z.string(), ...about }),
      z.strictObject({ raw: z.string(), ...about }),
      z.strictObject({ url: z.string(), ...about }),
      z.strictObject({ data: z.unknown().refine((data): boolean => data !== undefined), ...about }),
    ]),
  ),
});
type PlainPart = z.infer<typeof Wrapped>['parts'][number];

export function textPart(text: string): Part {
  return partOf({ text });
}

export function payloadOfParts(parts: readonly Part[]): EncodedPayload {
  const filled = parts.filter(({ content }) => content !== undefined);
  if (filled.length === 0) return new EncodedPayload(new Uint8Array(0), Encoding.bytes);
  const [{ content, filename, mediaType }] = filled;
  if (filled.length === 1 && !filename) {
    if (content?.$case === 'text') return new EncodedPayload(Buffer.from(content.value), Encoding.text);
    if (content?.$case === 'data' && !Wrapped.safeParse(content.value).success) return json(content.value);
    if (content?.$case === 'raw' && content.value.length > 0 && (mediaType || ANY_BYTES) === ANY_BYTES)
      return new EncodedPayload(content.value, Encoding.bytes);
  }
  return json({ parts: filled.map(plainOf) });
}

/** The empty result of a handler that returned nothing has no parts. */
export function partsOfPayload({ encoding, payload }: Content): Part[] {
  const bytes = Buffer.from(payload.buffer, payload.byteOffset, payload.length);
  if (encoding === 'text') return [textPart(bytes.toString())];
  if (encoding !== 'json') {
    const content = { $case: 'raw', value: bytes } as const;
    return bytes.length === 0 ? [] : [{ content, filename: '', mediaType: ANY_BYTES, metadata: undefined }];
  }
  const data = dataIn(bytes);
  if (data === undefined) return [textPart(bytes.toString())];
  return (Wrapped.safeParse(data).data?.parts ?? [{ data }]).map(partOf);
}

/** Whether a worker's result has the form of a message. */
export function isMessage({ encoding, payload }: Content): boolean {
  const bytes = Buffer.from(payload.buffer, payload.byteOffset, payload.length);
  return (
    encoding === 'json' && bytes.includes(AGENT) && Wrapped.safeParse(dataIn(bytes)).data?.role === AGENT
  );
}

/** Undefined for JSON that is too deep or broken. The broker does not check that a payload fits its encoding. */
function dataIn(bytes: Buffer): unknown {
  try {
    return exceedsJsonLimits(bytes) ? undefined : JSON.parse(bytes.toString());
  } catch {
    return undefined;
  }
}

function json(value: unknown): EncodedPayload {
  return new EncodedPayload(Buffer.from(JSON.stringify(value ?? null)), Encoding.json);
}

function plainOf({ content, filename, mediaType, metadata }: Part): object {
  const { $case, value } = content!;
  return {
    [$case]: $case === 'raw' ? Buffer.from(value).toString('base64') : (value ?? null),
    filename: filename || undefined,
    mediaType: mediaType || undefined,
    metadata,
  };
}

function partOf(plain: PlainPart): Part {
  const { filename = '', mediaType = '', metadata } = plain;
  return { content: contentOf(plain), filename, mediaType, metadata };
}

function contentOf(plain: PlainPart): Part['content'] {
  if ('text' in plain) return { $case: 'text', value: plain.text };
  if ('raw' in plain) return { $case: 'raw', value: Buffer.from(plain.raw, 'base64') };
  return 'url' in plain ? { $case: 'url', value: plain.url } : { $case: 'data', value: plain.data };
}
