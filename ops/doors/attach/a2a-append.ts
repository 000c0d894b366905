/**
 * The official client drops `append` from the chunks of a 0.3 stream over REST, so each chunk would replace the
 * one before. The client keeps a chunk's metadata, so this file copies the flag into it.
 */
import { Readable } from 'node:stream';
import { parseSseStream, type TaskArtifactUpdateEvent } from '@a2a-js/sdk';

const APPEND = 'flowbus.append';

export function isAppended({ append, metadata }: TaskArtifactUpdateEvent): boolean {
  return append || metadata?.[APPEND] === true;
}

export function keepingAppend(fetchImpl: typeof fetch): typeof fetch {
  return async (target, init) => {
    const response = await fetchImpl(target, init);
    if (!response.ok || !response.headers.get('content-type')?.startsWith('text/event-stream'))
      return response;
    return new Response(Readable.toWeb(Readable.from(marked(response))) as ReadableStream, response);
  };
}

async function* marked(response: Response): AsyncGenerator<Buffer> {
  for await (const { type, data } of parseSseStream(response)) {
    const event = JSON.parse(data);
    const update = event?.artifactUpdate ?? event?.artifact_update;
    if (update?.append) update.metadata = { [APPEND]: true };
    yield Buffer.from(`event: ${type}\ndata: ${JSON.stringify(event)}\n\n`);
  }
}
