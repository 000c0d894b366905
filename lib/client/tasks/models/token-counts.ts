/** Reads the token counts of an answer. Each vendor has its own names, and a gateway may use those of two. */
import { countOf, type Json } from './json.js';

/**
 * Each row adds up to the whole. In order: OpenAI's chat, Anthropic and OpenAI's responses, Gemini and its interactions,
 * Bedrock's Converse and its metrics, Ollama, and the gateway of the AI SDK.
 */
const INPUT = [
  ['prompt_tokens'],
  ['input_tokens', 'cache_read_input_tokens', 'cache_creation_input_tokens'],
  ['promptTokenCount', 'toolUsePromptTokenCount'],
  ['total_input_tokens', 'total_tool_use_tokens'],
  ['inputTokens', 'cacheReadInputTokens', 'cacheWriteInputTokens'],
  ['inputTokenCount', 'cacheReadInputTokenCount', 'cacheWriteInputTokenCount'],
  ['prompt_eval_count'],
  ['inputTokens.total'],
];
const OUTPUT = [
  ['completion_tokens'],
  ['output_tokens'],
  ['candidatesTokenCount', 'thoughtsTokenCount'],
  ['total_output_tokens', 'total_thought_tokens'],
  ['outputTokens'],
  ['outputTokenCount'],
  ['eval_count'],
  ['outputTokens.total'],
];
const TOTAL = [['total_tokens'], ['totalTokenCount']];
const UNMETERED = [['cache_read_input_tokens'], ['cacheReadInputTokens'], ['cacheReadInputTokenCount']];
const CACHED = [
  ...UNMETERED,
  ['prompt_tokens_details.cached_tokens'],
  ['prompt_cache_hit_tokens'],
  ['input_tokens_details.cached_tokens'],
  ['cachedContentTokenCount'],
  ['total_cached_tokens'],
  ['inputTokens.cacheRead'],
];
const REASONING = [
  ['completion_tokens_details.reasoning_tokens'],
  ['output_tokens_details.reasoning_tokens'],
  ['output_tokens_details.thinking_tokens'],
  ['thoughtsTokenCount'],
  ['total_thought_tokens'],
  ['outputTokens.reasoning'],
];
const NAMES = [...new Set([INPUT, OUTPUT, TOTAL, CACHED, REASONING].flat(2))];
/** A search for counts goes this deep into an answer. */
const MAX_DEPTH = 4;

export class TokenCounts {
  readonly #counts = new Map<string, number>();

  /** Later counts of a stream replace earlier ones. Returns whether `usage` has any. */
  read(usage: Json): boolean {
    if (typeof usage !== 'object' || usage === null) return false;
    // Anthropic's outer counts leave out compactions, advisors and models that declined.
    const iterations: Json[] = Array.isArray(usage.iterations) ? usage.iterations : [];
    let hasAny = false;
    for (const name of NAMES) {
      const [outer, inner] = name.split('.');
      const countIn = (one: Json): number => countOf(inner ? one?.[outer]?.[inner] : one?.[outer]);
      const count = Math.max(countIn(usage), countOf(iterations.reduce((sum, one) => sum + countIn(one), 0)));
      if (count > 0) this.#counts.set(name, count);
      hasAny ||= count > 0;
    }
    return hasAny;
  }

  /** Bedrock's `/invoke` has its counts there, whatever the format of the model. */
  readHeaders(headers: Headers): void {
    if (!headers.has('x-amzn-bedrock-input-token-count')) return;
    const countOfKind = (kind: string): number => Number(headers.get(`x-amzn-bedrock-${kind}-token-count`));
    this.read({
      inputTokenCount: countOfKind('input'),
      outputTokenCount: countOfKind('output'),
      cacheReadInputTokenCount: countOfKind('cache-read-input'),
      cacheWriteInputTokenCount: countOfKind('cache-write-input'),
    });
  }

  /** For an answer of an unknown format: reads the first object outside lists that has counts. */
  search(value: Json, depth = 0): boolean {
    if (typeof value !== 'object' || value === null || Array.isArray(value) || depth > MAX_DEPTH)
      return false;
    return this.read(value) || Object.values(value).some((inner) => this.search(inner, depth + 1));
  }

  /** Some embeddings have only a total. */
  get input(): number {
    return this.#largest(INPUT) || Math.max(0, this.#largest(TOTAL) - this.#largest(OUTPUT));
  }

  /** Some vendors count thinking only in the total. */
  get output(): number {
    return Math.max(this.#largest(OUTPUT), this.#largest(TOTAL) - this.input);
  }

  /** The parts of `input` and `output` that have prices of their own, where there are any. */
  get details(): { cached?: number; reasoning?: number } {
    const [cached, reasoning] = [this.#largest(CACHED), this.#largest(REASONING)];
    return { ...(cached > 0 && { cached }), ...(reasoning > 0 && { reasoning }) };
  }

  /** The part of `input` that the rate limits of Anthropic and Bedrock leave out. */
  get unmetered(): number {
    return this.#largest(UNMETERED);
  }

  #largest(rows: readonly string[][]): number {
    return Math.max(
      ...rows.map((names) => names.reduce((sum, name) => sum + (this.#counts.get(name) ?? 0), 0)),
    );
  }
}
