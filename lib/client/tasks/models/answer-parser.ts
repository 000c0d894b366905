/** Follows a model's answer as it arrives: whether it is whole, and what it has used. */
import { utf8 } from '../../../wire/text.js';
import type { CallUsage } from '../../../wire/usage.js';
import { AwsEvents } from './aws-events.js';
import { CHARS_PER_TOKEN, FILE_TOKENS, textLengthOf, USUAL_OUTPUT } from './estimates.js';
import { countOf, type Json, parseJson } from './json.js';
import type { PaidRequest } from './request.js';
import { refusalOf } from './stream-errors.js';
import { TokenCounts } from './token-counts.js';

/** No more of an answer is kept in memory (bytes). */
export const MAX_ANSWER = 32 * 1024 * 1024;

const [CR, LF] = [13, 10];
const TEXT_FIELD = /^(content|text|delta|response|arguments|partial_json|thinking|reasoning(_content)?)$/;
const FIRST_EVENT = /^(message_start$|response\.|interaction\.|stream-start$)/;
const LAST_EVENT = /^(message_stop|response\.(completed|incomplete)|interaction\.completed|finish)$/;
/** The events of the AI SDK's gateway on which its client runs a tool, or asks for an approval. */
const TOOL_EVENT = /^tool-(call|approval-request)$/;
/** Items of OpenAI's responses that the client need not act on. */
const PASSIVE_ITEM =
  /^(message|reasoning|mcp_list_tools|(web_search|file_search|code_interpreter|image_generation|mcp)_call)$/;

/** How an answer is divided: into server-sent events, into lines of JSON as Ollama does, into AWS's messages, or not at all. */
type Framing = 'events' | 'lines' | 'aws' | 'whole' | 'binary';

/** The parts that are held back until the answer is stored: none, tool calls, or also all of an unknown format. */
export type Holding = 'nothing' | 'tools' | 'unknown';

function framingOf(type: string): Framing {
  if (/^text\/event-stream/i.test(type)) return 'events';
  if (/^application\/x-ndjson/i.test(type)) return 'lines';
  if (/^application\/vnd\.amazon\.eventstream/i.test(type)) return 'aws';
  return /^text\/|json|xml/i.test(type) ? 'whole' : 'binary';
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
  errorEvent: Uint8Array | undefined;
  /** The bytes before the first tool call, error or last event. The rest must wait until the answer is stored. */
  deliverable = 0;
  readonly counts = new TokenCounts();
  readonly #request: PaidRequest;
  readonly #framing: Framing;
  readonly #holding: Holding;
  readonly #decoder = new TextDecoder();
  readonly #awsEvents: AwsEvents | undefined;
  /** The bytes of the whole messages of AWS. */
  #awsSize = 0;
  readonly #openChoices = new Set<number>();
  /** The unfinished line of a stream, or all of another answer. */
  #rest = '';
  /** The line that has named the event whose data comes next. */
  #nameLine = '';
  /** The first event with choices, unless it has been held back. */
  #opening: Json;
  #isResponse = false;
  /** An item of an unknown kind has come, and no text since. It may be a tool call. */
  #hasStrangeItem = false;
  /** The provider works on in the background, so the answer lacks the output. */
  #isPending = false;
  #size = 0;
  #hasEvents = false;
  #hasSkipped = false;
  #hasJson = false;
  /** The characters in the fields that hold a model's text, and in all fields of an unknown format. */
  #textLength = 0;
  #allTextLength = 0;

  constructor(request: PaidRequest, headers: Headers, holding: Holding) {
    const framing = framingOf(headers.get('content-type') ?? '');
    this.#request = request;
    this.#framing = framing;
    this.isStream = framing !== 'whole' && framing !== 'binary';
    this.#holding = holding;
    if (framing === 'aws') this.#awsEvents = new AwsEvents();
    this.counts.readHeaders(headers);
  }

  get #prefix(): string {
    return this.#framing === 'events' ? 'data:' : '';
  }

  get #isHolding(): boolean {
    if (this.#holding === 'nothing') return false;
    return this.isKnown ? this.hasToolCall || this.#hasStrangeItem : this.#holding === 'unknown';
  }

  get #mayPass(): boolean {
    return !this.hasEnded && this.error === undefined && !this.#isHolding;
  }

  get isWhole(): boolean {
    return this.isKnown && this.error === undefined && (this.hasEnded || !this.isStream);
  }

  /** After `end`. A line that was too long to parse may have been the last event. */
  get isBroken(): boolean {
    const mustEnd = this.isKnown || (!this.#hasEvents && this.#request.api === 'known');
    return this.isStream && !this.isWhole && !this.#hasSkipped && mustEnd;
  }

  /**
   * While the stream is held back, a text without content that may follow the deliverable bytes. It is an event where
   * the format has one, because some clients time the events and not the bytes.
   */
  get heartbeat(): string {
    if (!this.isStream || !this.#isHolding || this.hasEnded || this.error !== undefined) return '';
    if (this.#framing === 'aws') return '';
    if (this.#prefix === '') return ' ';
    if (this.#isResponse) return 'event: keepalive\ndata: {"type":"keepalive"}\n\n';
    if (this.#request.format.startsWith('streamGenerateContent'))
      return 'data: {"candidates":[{"index":0,"content":{"role":"model","parts":[{"text":""}]}}]}\n\n';
    if (this.#request.format.startsWith('language-model')) return 'data: {"type":"ping"}\n\n';
    if (!this.#opening) return ':\n\n';
    const choices = [{ index: this.#opening.choices[0]?.index, delta: {}, finish_reason: null }];
    return `data: ${JSON.stringify({ ...this.#opening, choices, usage: undefined })}\n\n`;
  }

  push(chunk: Uint8Array): void {
    if (this.#awsEvents) this.#pushMessages(this.#awsEvents, chunk);
    else this.#pushText(chunk);
  }

  #pushText(chunk: Uint8Array): void {
    let start = 0;
    for (let at = 0; this.isStream && at < chunk.length; at++) {
      if (chunk[at] !== LF && chunk[at] !== CR) continue;
      this.#parseLine(this.#rest + this.#decoder.decode(chunk.subarray(start, at)));
      this.#rest = '';
      start = at + 1;
      if (this.#mayPass && this.#nameLine === '') this.deliverable = this.#size + start;
    }
    this.#size += chunk.length;
    const isOpaque = this.#framing === 'binary' || this.#request.api === 'other';
    if (isOpaque && !this.#isHolding) this.deliverable = this.#size;
    if (this.#framing === 'binary') return;
    this.#rest += this.#decoder.decode(chunk.subarray(start), { stream: true });
    if (this.#rest.length > MAX_ANSWER) {
      this.#rest = '';
      this.#hasSkipped = true;
    }
  }

  #pushMessages(events: AwsEvents, chunk: Uint8Array): void {
    this.#size += chunk.length;
    for (const { event, bytes } of events.read(chunk)) {
      this.#hasEvents = true;
      this.#readEvent(event);
      this.#awsSize += bytes.length;
      if (this.error !== undefined) this.errorEvent ??= bytes;
      if (this.#mayPass) this.deliverable = this.#awsSize;
    }
    this.#hasSkipped = events.hasGivenUp;
    if (this.#hasSkipped && this.#mayPass) this.deliverable = this.#size;
  }

  end(): void {
    // Without `alt=sse`, Gemini sends its events as one array.
    if (!this.isStream) for (const event of [parseJson(this.#rest)].flat()) this.#readEvent(event);
    else if (parseJson(this.#rest.slice(this.#prefix.length))) this.#parseLine(this.#rest);
    this.#rest = '';
  }

  /** The usage so far. Null if the call was refused. */
  get usage(): CallUsage | null {
    if (this.error !== undefined && !this.hasBegun && (this.refusal !== null || !this.isKnown)) return null;
    const { model } = this.#request;
    const { input, output, details } = this.counts;
    const isCounted = this.isWhole ? input + output > 0 : !this.isKnown && input > 0 && output > 0;
    if (isCounted) return { model, input, output, ...details };
    const guess = { input: input || this.#request.input, output: Math.max(output, this.#written) };
    return { model, ...guess, ...details, estimated: true };
  }

  /** An estimate of the output tokens. */
  get #written(): number {
    const { api, maxOutput } = this.#request;
    if (this.#isPending) return maxOutput || USUAL_OUTPUT;
    const hasFields = this.isKnown || this.#hasJson;
    const tokens = countOf(
      (hasFields ? this.#textLength || this.#allTextLength : this.#size) / CHARS_PER_TOKEN,
    );
    if (this.#framing !== 'binary') return tokens;
    return Math.min(tokens, api === 'other' ? FILE_TOKENS : maxOutput || USUAL_OUTPUT);
  }

  #parseLine(line: string): void {
    if (line.startsWith('event:')) this.#nameLine = line;
    if (line === '' || !line.startsWith(this.#prefix)) return;
    this.#hasEvents = true;
    const data = line.slice(this.#prefix.length).trim();
    if (data === '[DONE]') this.hasEnded ||= this.isKnown;
    else this.#readEvent(parseJson(data));
    if (this.error !== undefined)
      this.errorEvent ??= utf8(this.#prefix ? `\n\n${this.#nameLine}\n${line}\n\n` : `${line}\n`);
    this.#nameLine = '';
  }

  #readEvent(event: Json): void {
    if (typeof event !== 'object' || event === null) return;
    this.#hasJson = true;
    if (this.#request.api === 'other') this.#readUnknown(event);
    else this.#readOfModel(event);
    // Bedrock adds these to the last event of any model.
    if (this.counts.read(event['amazon-bedrock-invocationMetrics'])) this.hasEnded = true;
  }

  #readOfModel(event: Json): void {
    const type = [event.type, event.event_type].find((one) => typeof one === 'string') ?? '';
    const inner = event.response ?? event.message ?? event.interaction ?? event;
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
    const isOfVendor =
      Array.isArray(choices) ||
      isBlocked ||
      isOllama ||
      (this.isStream ? FIRST_EVENT.test(type) || Boolean(event.messageStart) : isResult(event));
    // Another API may use the same names, and end its streams in another way.
    this.isKnown ||= isOfVendor && this.#request.api === 'known';
    if (!this.isKnown) {
      if (!isError) this.#readUnknown(event);
      return;
    }
    this.#isResponse ||= type.startsWith('response.');
    if (Array.isArray(choices)) for (const choice of choices) this.#readChoice(choice ?? {});
    this.hasEnded ||=
      isBlocked || LAST_EVENT.test(type) || Boolean(event.messageStop) || (isOllama && event.done === true);
    this.hasToolCall ||=
      event.content_block?.type === 'tool_use' ||
      Boolean(event.contentBlockStart?.start?.toolUse) ||
      event.message?.tool_calls?.length > 0 ||
      event.step?.type === 'function_call' ||
      TOOL_EVENT.test(type);
    if (event.item) this.#readItem(event.item);
    else if (type === 'response.output_text.delta') this.#hasStrangeItem = false;
    // The other events of OpenAI's responses repeat the text.
    if (!type.startsWith('response.') || type.endsWith('.delta'))
      this.#textLength += textLengthOf(event, isTextField);
    this.counts.read(
      isOllama ? event : (inner.usage ?? event.usageMetadata ?? (event.x_groq ?? event.metadata)?.usage),
    );
    if (event.choices?.length > 0 && !this.hasToolCall) this.#opening ??= event;
    this.hasBegun ||=
      this.#textLength > 0 ||
      this.hasToolCall ||
      Boolean(event.item ?? event.content_block ?? event.step) ||
      (isError ? this.counts.output > 1 : this.hasEnded);
  }

  #readUnknown(event: Json): void {
    this.hasBegun = true;
    this.#isPending ||= this.#request.api === 'known' && isPending(event.status);
    this.#textLength += textLengthOf(event, isTextField);
    this.#allTextLength += textLengthOf(event, () => true);
    this.counts.search(event);
  }

  /** An item of OpenAI's responses. A client answers a call by its `call_id`. */
  #readItem({ type = 'message', call_id, execution }: Json): void {
    if (PASSIVE_ITEM.test(type) || execution === 'server') return;
    if (call_id || /approval/.test(type)) this.hasToolCall = true;
    else this.#hasStrangeItem = true;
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

/** A background response still runs. */
const isPending = (status: unknown): boolean => status === 'queued' || status === 'in_progress';

/** Whether this is a finished answer. */
function isResult({
  type,
  role,
  object,
  status,
  steps,
  data,
  stopReason,
  finishReason,
  output,
}: Json): boolean {
  if (object === 'response' || (status && steps)) return !isPending(status);
  if (object === 'response.compaction' || (stopReason && output?.message) || finishReason) return true;
  return (type === 'message' && role === 'assistant') || data?.[0]?.embedding !== undefined;
}

const isTextField = (field: string): boolean => TEXT_FIELD.test(field);
