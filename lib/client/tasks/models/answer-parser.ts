/** Follows an answer of OpenAI, Anthropic or Gemini as it arrives: whether it is whole, and what it has used. */
import type { CallUsage } from '../../../wire/usage.js';
import { CHARS_PER_TOKEN, countOf, type Json, type ModelRequest, parseJson } from './request.js';

/** No more of an answer is kept in memory (bytes). */
export const MAX_ANSWER = 32 * 1024 * 1024;

// OpenAI's counts include cached and reasoning tokens. The other vendors state them separately.
const INPUT = /^(prompt_tokens|(cache_read_|cache_creation_)?input_tokens|(prompt|toolUsePrompt)TokenCount)$/;
const OUTPUT = /^((completion|output)_tokens|(candidates|thoughts)TokenCount)$/;
const TEXT_FIELD = /^(content|text|delta|arguments|partial_json|thinking|reasoning(_content)?)$/;
const LAST_EVENT = /^(message_stop|response\.(completed|incomplete))$/;
/** Items of OpenAI's responses that the client need not act on. */
const PASSIVE_ITEM =
  /^(message|reasoning|mcp_list_tools|(web_search|file_search|code_interpreter|image_generation|mcp)_call)$/;

export class AnswerParser {
  readonly isStream: boolean;
  /** It has a vendor's format. */
  isKnown = false;
  hasToolCall = false;
  hasEnded = false;
  /** The message of an error inside the answer. */
  error: string | undefined;
  readonly #request: ModelRequest;
  readonly #decoder = new TextDecoder();
  /** Later counts of a stream replace earlier ones. */
  readonly #counts = new Map<string, number>();
  readonly #openChoices = new Set<number>();
  /** The unfinished line of a stream, or all of another answer. */
  #rest = '';
  #hasEvents = false;
  #hasSkipped = false;
  #textLength = 0;

  constructor(request: ModelRequest, isStream: boolean) {
    this.#request = request;
    this.isStream = isStream;
  }

  get isWhole(): boolean {
    return this.isKnown && this.error === undefined && (this.hasEnded || !this.isStream);
  }

  /** After `end`. A line that was too long to parse may have been the last event. */
  get isBroken(): boolean {
    return this.isStream && !this.isWhole && !this.#hasSkipped && (this.isKnown || !this.#hasEvents);
  }

  push(chunk: Uint8Array): void {
    const text = this.#decoder.decode(chunk, { stream: true });
    const lines = this.isStream ? text.split(/[\r\n]/) : [text];
    lines[0] = this.#rest + lines[0];
    this.#rest = lines.pop()!;
    for (const line of lines) this.#parseLine(line);
    if (this.#rest.length > MAX_ANSWER) {
      this.#rest = '';
      this.#hasSkipped = true;
    }
  }

  end(): void {
    // Without `alt=sse`, Gemini sends its events as one array.
    if (!this.isStream) for (const event of [parseJson(this.#rest)].flat()) this.#readEvent(event);
    else if (parseJson(this.#rest.slice('data:'.length))) this.#parseLine(this.#rest);
    this.#hasEvents ||= !this.isStream && !this.#hasSkipped;
    this.#rest = '';
  }

  /** The usage so far. Null if the format has turned out to be unknown. */
  get usage(): CallUsage | null {
    if (this.#hasEvents && !this.isKnown) return null;
    const { model } = this.#request;
    const [input, output] = [INPUT, OUTPUT].map((names) =>
      [...this.#counts].reduce((sum, [name, count]) => sum + (names.test(name) ? count : 0), 0),
    );
    if (this.isWhole && input + output > 0) return { model, input, output };
    const written = countOf(this.#textLength / CHARS_PER_TOKEN);
    return { model, input: input || this.#request.input, output: Math.max(output, written), estimated: true };
  }

  #parseLine(line: string): void {
    if (!line.startsWith('data:')) return;
    this.#hasEvents = true;
    const data = line.slice('data:'.length).trim();
    if (data === '[DONE]') this.hasEnded ||= this.isKnown;
    else this.#readEvent(parseJson(data));
  }

  #readEvent(event: Json): void {
    if (typeof event !== 'object' || event === null) return;
    const type = typeof event.type === 'string' ? event.type : '';
    const inner = event.response ?? event.message ?? event;
    if (event.error || type === 'error' || type === 'response.failed')
      this.error = JSON.stringify(event.error ?? inner.error ?? event).slice(0, 500);
    const choices = event.choices ?? event.candidates;
    const isBlocked = Boolean(event.promptFeedback?.blockReason);
    this.isKnown ||=
      Array.isArray(choices) ||
      isBlocked ||
      (this.isStream ? type === 'message_start' || type.startsWith('response.') : isResult(event));
    if (!this.isKnown) return;
    if (Array.isArray(choices)) for (const choice of choices) this.#readChoice(choice ?? {});
    this.hasEnded ||= isBlocked || LAST_EVENT.test(type);
    this.hasToolCall ||=
      event.content_block?.type === 'tool_use' || !PASSIVE_ITEM.test(event.item?.type ?? 'message');
    // The other events of OpenAI's responses repeat the text.
    if (!type.startsWith('response.') || type.endsWith('.delta')) this.#textLength += textLengthOf(event);
    for (const [name, count] of Object.entries(inner.usage ?? event.usageMetadata ?? {}))
      if (countOf(count) > 0 && (INPUT.test(name) || OUTPUT.test(name)))
        this.#counts.set(name, countOf(count));
  }

  #readChoice({ index, delta, content, finish_reason, finishReason }: Json): void {
    const parts: Json[] = [content?.parts].flat();
    if (delta?.tool_calls?.length || delta?.function_call || parts.some((part) => part?.functionCall))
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
function isResult({ type, role, object, status, data }: Json): boolean {
  if (object === 'response') return status !== 'queued' && status !== 'in_progress';
  return (type === 'message' && role === 'assistant') || data?.[0]?.embedding !== undefined;
}

function textLengthOf(value: unknown, field = ''): number {
  if (typeof value === 'string') return TEXT_FIELD.test(field) ? value.length : 0;
  if (typeof value !== 'object' || value === null || field === 'embedding') return 0;
  return Object.entries(value).reduce((sum, [name, inner]) => sum + textLengthOf(inner, name), 0);
}
