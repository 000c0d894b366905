/** Follows a model's answer as it arrives: whether it is whole, and what it has used. */
import type { CallUsage } from '../../../wire/usage.js';
import { CHARS_PER_TOKEN, countOf, type Json, type ModelRequest, parseJson } from './request.js';
import { refusalOf } from './stream-errors.js';
import { TokenCounts } from './token-counts.js';

/** No more of an answer is kept in memory (bytes). */
export const MAX_ANSWER = 32 * 1024 * 1024;

const [CR, LF] = [13, 10];
const TEXT_FIELD = /^(content|text|delta|response|arguments|partial_json|thinking|reasoning(_content)?)$/;
const LAST_EVENT = /^(message_stop|response\.(completed|incomplete))$/;
/** Items of OpenAI's responses that the client need not act on. */
const PASSIVE_ITEM =
  /^(message|reasoning|mcp_list_tools|(web_search|file_search|code_interpreter|image_generation|mcp)_call)$/;

/** How an answer is divided: not at all, into server-sent events, or into lines of JSON as Ollama does. */
export type Framing = 'whole' | 'events' | 'lines';

/** Null for a content type that no known format has. */
export function framingOf(type: string): Framing | null {
  if (/^text\/event-stream/i.test(type)) return 'events';
  if (/^application\/x-ndjson/i.test(type)) return 'lines';
  return /^application\/json/i.test(type) ? 'whole' : null;
}

export class AnswerParser {
  readonly isStream: boolean;
  /** It has a vendor's format. */
  isKnown = false;
  hasToolCall = false;
  /** The model has begun to work, so the call costs tokens. */
  hasBegun = false;
  hasEnded = false;
  /** The model that the answer names. */
  model: string | undefined;
  /** The message of an error inside the answer. */
  error: string | undefined;
  /** The refusal that `error` stands for. */
  refusal: Response | null = null;
  /** The event of a stream that has reported `error`, ready to follow the deliverable bytes. */
  errorEvent = '';
  /** The bytes before the first tool call, error or last event. The rest must wait until the answer is stored. */
  deliverable = 0;
  readonly counts = new TokenCounts();
  readonly #request: ModelRequest;
  readonly #prefix: string;
  readonly #holdsTools: boolean;
  readonly #decoder = new TextDecoder();
  readonly #openChoices = new Set<number>();
  /** The unfinished line of a stream, or all of another answer. */
  #rest = '';
  /** The line that has named the event whose data comes next. */
  #nameLine = '';
  /** The first event with choices, unless it has been held back. */
  #opening: Json;
  #isResponse = false;
  #size = 0;
  #hasEvents = false;
  #hasSkipped = false;
  #textLength = 0;

  constructor(request: ModelRequest, framing: Framing, holdsTools: boolean) {
    this.#request = request;
    this.isStream = framing !== 'whole';
    this.#prefix = framing === 'events' ? 'data:' : '';
    this.#holdsTools = holdsTools;
  }

  get isWhole(): boolean {
    return this.isKnown && this.error === undefined && (this.hasEnded || !this.isStream);
  }

  /** After `end`. A line that was too long to parse may have been the last event. */
  get isBroken(): boolean {
    return this.isStream && !this.isWhole && !this.#hasSkipped && (this.isKnown || !this.#hasEvents);
  }

  /**
   * While a tool call is held back, a text without content that may follow the deliverable bytes. It is an event where
   * the format has one, because some clients time the events and not the bytes.
   */
  get heartbeat(): string {
    if (!this.#holdsTools || !this.hasToolCall || this.hasEnded || this.error !== undefined) return '';
    if (this.#prefix === '') return ' ';
    if (this.#isResponse) return 'event: keepalive\ndata: {"type":"keepalive"}\n\n';
    if (this.#request.format.startsWith('streamGenerateContent'))
      return 'data: {"candidates":[{"index":0,"content":{"role":"model","parts":[{"text":""}]}}]}\n\n';
    if (!this.#opening) return ':\n\n';
    const choices = [{ index: this.#opening.choices[0]?.index, delta: {}, finish_reason: null }];
    return `data: ${JSON.stringify({ ...this.#opening, choices, usage: undefined })}\n\n`;
  }

  push(chunk: Uint8Array): void {
    let start = 0;
    for (let at = 0; this.isStream && at < chunk.length; at++) {
      if (chunk[at] !== LF && chunk[at] !== CR) continue;
      this.#parseLine(this.#rest + this.#decoder.decode(chunk.subarray(start, at)));
      this.#rest = '';
      start = at + 1;
      const holds = this.hasEnded || this.error !== undefined || (this.#holdsTools && this.hasToolCall);
      if (!holds && this.#nameLine === '') this.deliverable = this.#size + start;
    }
    this.#size += chunk.length;
    this.#rest += this.#decoder.decode(chunk.subarray(start), { stream: true });
    if (this.#rest.length > MAX_ANSWER) {
      this.#rest = '';
      this.#hasSkipped = true;
    }
  }

  end(): void {
    // Without `alt=sse`, Gemini sends its events as one array.
    if (!this.isStream) for (const event of [parseJson(this.#rest)].flat()) this.#readEvent(event);
    else if (parseJson(this.#rest.slice(this.#prefix.length))) this.#parseLine(this.#rest);
    this.#hasEvents ||= !this.isStream && !this.#hasSkipped;
    this.#rest = '';
  }

  /** The usage so far. Null if the call was refused, or the format has turned out to be unknown. */
  get usage(): CallUsage | null {
    if ((this.#hasEvents && !this.isKnown) || (this.refusal !== null && !this.hasBegun)) return null;
    const { model } = this.#request;
    const { input, output } = this.counts;
    if (this.isWhole && input + output > 0) return { model, input, output };
    const written = countOf(this.#textLength / CHARS_PER_TOKEN);
    return { model, input: input || this.#request.input, output: Math.max(output, written), estimated: true };
  }

  #parseLine(line: string): void {
    if (line.startsWith('event:')) this.#nameLine = line;
    if (line === '' || !line.startsWith(this.#prefix)) return;
    this.#hasEvents = true;
    const data = line.slice(this.#prefix.length).trim();
    if (data === '[DONE]') this.hasEnded ||= this.isKnown;
    else this.#readEvent(parseJson(data));
    if (this.error !== undefined)
      this.errorEvent ||= this.#prefix ? `\n\n${this.#nameLine}\n${line}\n\n` : `${line}\n`;
    this.#nameLine = '';
  }

  #readEvent(event: Json): void {
    if (typeof event !== 'object' || event === null) return;
    const type = typeof event.type === 'string' ? event.type : '';
    const inner = event.response ?? event.message ?? event;
    const model = event.model || inner.model || event.modelVersion;
    if (typeof model === 'string') this.model = model;
    const isError = Boolean(event.error) || type === 'error' || type === 'response.failed';
    if (isError) {
      const error = event.error ?? inner.error ?? event;
      this.error = JSON.stringify(error).slice(0, 500);
      this.refusal ??= refusalOf(error);
    }
    const choices = event.choices ?? event.candidates;
    const isBlocked = Boolean(event.promptFeedback?.blockReason);
    const isOllama =
      Boolean(event.model) && (typeof event.done === 'boolean' || 'prompt_eval_count' in event);
    this.isKnown ||=
      Array.isArray(choices) ||
      isBlocked ||
      isOllama ||
      (this.isStream ? type === 'message_start' || type.startsWith('response.') : isResult(event));
    if (!this.isKnown) {
      this.hasBegun ||= !isError;
      return;
    }
    this.#isResponse ||= type.startsWith('response.');
    if (Array.isArray(choices)) for (const choice of choices) this.#readChoice(choice ?? {});
    this.hasEnded ||= isBlocked || LAST_EVENT.test(type) || (isOllama && event.done === true);
    this.hasToolCall ||=
      event.content_block?.type === 'tool_use' ||
      event.message?.tool_calls?.length > 0 ||
      !PASSIVE_ITEM.test(event.item?.type ?? 'message');
    // The other events of OpenAI's responses repeat the text.
    if (!type.startsWith('response.') || type.endsWith('.delta')) this.#textLength += textLengthOf(event);
    this.counts.read(isOllama ? event : (inner.usage ?? event.usageMetadata ?? event.x_groq?.usage));
    if (event.choices?.length > 0 && !this.hasToolCall) this.#opening ??= event;
    this.hasBegun ||=
      this.#textLength > 0 ||
      this.hasToolCall ||
      Boolean(event.item ?? event.content_block) ||
      (isError ? this.counts.output > 1 : this.hasEnded);
  }

  #readChoice({ index, delta, content, finish_reason, finishReason }: Json): void {
    const parts: Json[] = [content?.parts].flat();
    const calls: Json[] = [delta?.tool_calls ?? []].flat();
    // Clients need the role in this event before any heartbeat, and cannot run a tool without its arguments.
    const isOpening = !this.#opening && calls.length === 1 && !calls[0]?.function?.arguments;
    if ((calls.length > 0 && !isOpening) || delta?.function_call || parts.some((part) => part?.functionCall))
      this.hasToolCall = true;
    // No vendor gives more than 128 choices.
    const choice = countOf(index) % 128;
    if (finish_reason || finishReason) {
      this.#openChoices.delete(choice);
      this.hasEnded ||= this.#openChoices.size === 0;
    } else this.#openChoices.add(choice);
  }
}

/** Whether this is a finished answer. OpenAI's background responses are not, while they still run. */
function isResult({ type, role, object, status, data, stopReason, output }: Json): boolean {
  if (object === 'response') return status !== 'queued' && status !== 'in_progress';
  if (object === 'response.compaction' || (stopReason && output?.message)) return true;
  return (type === 'message' && role === 'assistant') || data?.[0]?.embedding !== undefined;
}

function textLengthOf(value: unknown, field = ''): number {
  if (typeof value === 'string') return TEXT_FIELD.test(field) ? value.length : 0;
  if (typeof value !== 'object' || value === null || field.startsWith('embedding')) return 0;
  return Object.entries(value).reduce((sum, [name, inner]) => sum + textLengthOf(inner, name), 0);
}
