/** Turns a stream that begins with an error into a refusal, which the quota and the vendor's client know how to handle. */
import { onAbort } from '../../aborting.js';
import { AnswerParser } from './answer-parser.js';
import type { PaidRequest } from './request.js';

/** The caller waits this long (ms) for the headers at most, because its client has a timeout for them. */
const PATIENCE = 2000;
/** OpenAI's first events repeat the instructions and tools of the request (bytes). */
const MAX_START = 4 * 1024 * 1024;

/** Resolves with `response`, still unread, once the model has begun to answer. */
export async function unlessRefused(
  response: Response,
  request: PaidRequest | null,
  signal: AbortSignal,
): Promise<Response> {
  if (request === null || !response.ok || response.body === null) return response;
  const parser = new AnswerParser(request, response.headers, 'nothing');
  if (!parser.isStream) return response;
  const reader = response.clone().body!.getReader();
  const leave = (): void => void reader.cancel().catch(() => undefined);
  const timer = setTimeout(leave, PATIENCE);
  const unwatch = onAbort(signal, leave);
  for (let size = 0; !parser.hasBegun && parser.error === undefined && size < MAX_START;) {
    // The caller meets a broken connection when it reads.
    const read = await reader.read().catch(() => undefined);
    if (read?.value === undefined) break;
    parser.push(read.value);
    size += read.value.length;
  }
  clearTimeout(timer);
  unwatch();
  leave();
  if (!signal.aborted && (parser.refusal === null || parser.hasBegun)) return response;
  response.body.cancel().catch(() => undefined);
  signal.throwIfAborted();
  return parser.refusal!;
}
