/**
 * OpenAI's chat streams report their tokens only on request. So the SDK asks for them, and keeps the extra event from the
 * caller, whose code may expect a choice in each. Other servers with this API may refuse the option, so they do not get it.
 */
import { type Json, parseJson } from './json.js';

const OPENAI_HOST = /(^|\.)api\.openai\.com$/;
/** Spares the other events a second parse. */
const NO_CHOICES = /"choices":\s*\[\]/;
/** A longer event is not that of the counts, so its start need not wait for its end. */
const MAX_HELD = 4096;
const END_OF_EVENT = /(?<=\n\n)/;

/** The body with the option, or null if the request must stay as it is. */
export function bodyAskingForUsage(url: URL, text: string, json: Json): string | null {
  const isChat = OPENAI_HOST.test(url.hostname) && url.pathname.endsWith('/completions');
  if (!isChat || json.stream !== true || 'stream_options' in json) return null;
  // Writing the JSON anew would round a large seed.
  return `${text.slice(0, text.lastIndexOf('}'))},"stream_options":{"include_usage":true}}`;
}

export function withoutUsageEvent(response: Response, onUsage: (usage: Json) => void): Response {
  if (!response.ok || response.body === null) return response;
  let rest = '';
  const filter = new TransformStream<string, string>({
    transform(text, out) {
      const events = (rest + text).split(END_OF_EVENT);
      const last = events.at(-1)!;
      rest = last.endsWith('\n\n') || last.length > MAX_HELD ? '' : events.pop()!;
      for (const event of events) {
        const usage = NO_CHOICES.test(event) && parseJson(event.slice('data:'.length))?.usage;
        if (usage) onUsage(usage);
        else out.enqueue(event);
      }
    },
    flush: (out) => out.enqueue(rest),
  });
  const text = response.body.pipeThrough(new TextDecoderStream()).pipeThrough(filter);
  return Object.defineProperties(new Response(text.pipeThrough(new TextEncoderStream()), response), {
    url: { value: response.url },
    redirected: { value: response.redirected },
  });
}
