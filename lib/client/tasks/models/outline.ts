/** What a stored answer keeps of its request, so that it is recognized after a deploy. It holds no text of the prompt. */
import { digestOf } from '../digest.js';
import { masked } from '../durable/secrets.js';
import type { Json, ModelRequest } from './request.js';

export interface Outline {
  /** The enclosing step, `ON_QUESTION`, or an empty text. */
  readonly step: string;
  /** A client can read only an answer of its own format. */
  readonly format: string;
  /** The number of tool results in the request. */
  readonly turn: number;
  readonly model: string;
  /** Digests of the user's messages, with and without their dates and times. */
  readonly userWithDates: string;
  readonly user: string;
  /** Digests of the instructions, and of the model's last message. */
  readonly system: string;
  readonly lastReply: string;
  /** Digests of the names of the tools. */
  readonly tools: readonly string[];
  /** How many different words the instructions have, and a sample of their digests. */
  readonly wordCount: number;
  readonly sample: readonly string[];
}

/** The outline of a request of this run. */
export interface FullOutline {
  readonly outline: Outline;
  /** The digests of all words of the instructions. */
  readonly words: ReadonlySet<string>;
  /** Whether its texts name a time of day, so that each run may send another request. */
  readonly hasClock: boolean;
  /** The outline that release 0.3.0 would have made. */
  untrimmed(): Outline;
}

/** A replay never repeats an `onQuestion` that has ended, so nobody asks for its answers. */
export const ON_QUESTION = '@onQuestion';

const MAX_SAMPLE = 48;
const MAX_TOOLS = 64;
/** Client libraries change these fields between their releases. */
const PACKAGING = /^(type|role|cache_control|cachePoint|detail|annotations|status)$/;
const MONTH = '(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)[a-z]*';
const TIMES = new RegExp(
  [
    /\d{4}-\d\d-\d\d|\d\d?[/.]\d\d?[/.]\d{4}|T?\d\d?:\d\d(:\d\d(\.\d+)?)?(\s?[AP]M)?/.source,
    `((Mon|Tue|Wed|Thu|Fri|Sat|Sun)[a-z]*,? )?(${MONTH} \\d\\d?,?|\\d\\d? ${MONTH}) \\d{4}`,
  ].join('|'),
  'g',
);
const CLOCK = /\d:\d\d/;
/** Short words are in every text. Chinese and Japanese have no spaces. */
const WORDS = /[\u3040-\u9fff]|[^\P{L}\u3040-\u9fff]{4,}/gu;

const isSystem = (item: Json): boolean => item?.role === 'system' || item?.role === 'developer';
const isFromModel = (item: Json): boolean =>
  item?.role === 'assistant' || item?.role === 'model' || /(_call|reasoning|reference)$/.test(item?.type);
const isToolResult = ({ role, type, functionResponse, toolResult }: Json): boolean =>
  role === 'tool' ||
  (functionResponse ?? toolResult) !== undefined ||
  /(tool_result|_call_output)$/.test(type);

/** The instructions seldom change between two calls. */
let last = { text: '', words: new Set<string>(), sample: [] as string[] };

export function outlineOf(request: ModelRequest, step: string, trims = true): FullOutline {
  const { json, model, format } = request;
  let turn = 0;
  const textOf = (value: Json): string => {
    if (typeof value === 'string' && trims) return `${value.trim()} `;
    if (typeof value !== 'object' || value === null) return value == null ? '' : `${value} `;
    if (isToolResult(value)) {
      turn++;
      return '';
    }
    let text = '';
    for (const key in value) if (!PACKAGING.test(key)) text += textOf(value[key]);
    return text;
  };
  const items: Json[] = [json.messages ?? json.input ?? json.contents ?? json.prompt].flat();
  const user = textOf([
    json.previous_response_id,
    items.filter((one) => !isSystem(one) && !isFromModel(one)),
  ]);
  const instructions = [json.system, json.instructions, json.systemInstruction, items.filter(isSystem)];
  if (isEmbedding(format)) instructions.push(json.dimensions);
  const system = textOf(instructions);
  const text = (system + fieldsOfAnswer(json)).replace(TIMES, '');
  if (text !== last.text) {
    const words = new Set(text.toLowerCase().match(WORDS)?.map(shortDigestOf));
    last = { text, words, sample: [...words].sort().slice(0, MAX_SAMPLE) };
  }
  const tools = [json.tools ?? json.toolConfig?.tools ?? []]
    .flat()
    .flatMap((tool) => tool?.functionDeclarations ?? tool?.function ?? tool?.toolSpec ?? tool);
  const outline = {
    step,
    format,
    turn,
    model,
    userWithDates: digestOf(user),
    // The text of a replayed error is masked.
    user: digestOf(masked(user).replace(TIMES, '')),
    system: digestOf(text),
    lastReply: digestOf(textOf(items.findLast(isFromModel))),
    tools: tools.slice(0, MAX_TOOLS).map((tool) => shortDigestOf(`${tool?.name ?? tool?.type}`)),
    wordCount: last.words.size,
    sample: last.sample,
  };
  return {
    outline,
    words: last.words,
    get hasClock() {
      return CLOCK.test(system) || CLOCK.test(user);
    },
    untrimmed: () => outlineOf(request, step, false).outline,
  };
}

export function isEmbedding(format: string): boolean {
  return format.startsWith('embed');
}

/** Names a request in every run, also if its instructions hold the time. */
export function keyOf({ step, format, turn, model, userWithDates, system }: Outline): string {
  return digestOf([step, format, turn, model, userWithDates, system].join());
}

/** The schema of a structured answer may be all the instructions that a call has. */
function fieldsOfAnswer(json: Json): string {
  const { responseSchema, responseJsonSchema } = json.generationConfig ?? {};
  const schema =
    json.response_format ??
    json.format ??
    json.text?.format ??
    json.output_config?.format ??
    responseSchema ??
    responseJsonSchema;
  const fields: string[] = [];
  JSON.stringify(schema, (key, value) => {
    if (key === 'properties') fields.push(...Object.keys(value ?? {}));
    return value;
  });
  return fields.join(' ');
}

export function shortDigestOf(text: string): string {
  return digestOf(text).slice(-5);
}
