/**
 * Mends the replies of an A2A agent before the official client reads them.
 *
 * Parts and events of an unknown kind are left out. In version 0.3, the client would refuse the whole reply. In 1.0,
 * it would make an empty part, which cuts a streamed text in two.
 *
 * The client also drops `append` from the chunks of a 0.3 stream over REST, so each chunk would replace the one
 * before. It keeps a chunk's metadata, so the flag is copied there.
 */
import { ReadableStream } from 'node:stream/web';
import { parseSseStream, type TaskArtifactUpdateEvent } from '@a2a-js/sdk';

const APPEND = 'flowbus.append';
/** Only version 0.3 names the kind of an event or a part. */
const EVENT_KINDS = [undefined, 'task', 'message', 'status-update', 'artifact-update'];
const PART_KINDS = [undefined, 'text', 'data', 'file'];
const CONTENTS = ['text', 'data', 'file', 'raw', 'url'];
/** The fields that lead from a reply to its parts. Data and metadata may have a field `parts` of their own. */
const ABOVE_PARTS = /^(result|task|status(_?update)?|message|history|artifact(s|_?update)?)$/i;

export function isAppended({ append, metadata }: TaskArtifactUpdateEvent): boolean {
  return append || metadata?.[APPEND] === true;
}

export async function mended(response: Response): Promise<Response> {
  const type = response.headers.get('content-type') ?? '';
  if (response.status !== 200) return response;
  if (type.startsWith('text/event-stream'))
    return new Response(ReadableStream.from(mendedEvents(response)) as BodyInit, response);
  if (!type.includes('json')) return response;
  return new Response(JSON.stringify(withKnownParts(await response.json())), response);
}

async function* mendedEvents(response: Response): AsyncGenerator<Buffer> {
  for await (const { type, data } of parseSseStream(response)) {
    const event = JSON.parse(data);
    if (!EVENT_KINDS.includes(event?.result?.kind)) continue;
    const update = event?.artifactUpdate ?? event?.artifact_update;
    if (update?.append) update.metadata = { [APPEND]: true };
    yield Buffer.from(`event: ${type}\ndata: ${JSON.stringify(withKnownParts(event))}\n\n`);
  }
}

function withKnownParts(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(withKnownParts);
  if (typeof value !== 'object' || value === null) return value;
  const fields = Object.entries(value).map(([name, field]) => {
    if (name === 'parts' && Array.isArray(field)) return [name, field.filter(isKnown)];
    return [name, ABOVE_PARTS.test(name) ? withKnownParts(field) : field];
  });
  return Object.fromEntries(fields);
}

function isKnown(part: Record<string, string> | null): boolean {
  return PART_KINDS.includes(part?.kind) && CONTENTS.some((name) => part?.[name] !== undefined);
}
