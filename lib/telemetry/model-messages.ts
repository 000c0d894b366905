/** Turns the answers and requests of the usual model APIs into one readable form. It is pure, and browsers load it. */

export interface Part {
  /** `raw` is in a format that this file does not know. */
  readonly kind: 'text' | 'thinking' | 'tool call' | 'tool result' | 'raw';
  /** The name of the tool. */
  readonly name?: string | undefined;
  readonly text: string;
}

export interface Message {
  readonly role: string;
  readonly parts: readonly Part[];
}

// biome-ignore lint/suspicious/noExplicitAny: vendors' JSON has any shape, and a misfit is shown raw.
type Json = any;

const SYSTEM_FIELDS = ['system', 'instructions', 'systemInstruction', 'system_instruction'];
const MESSAGE_FIELDS = ['messages', 'input', 'contents', 'prompt'];

const listOf = (value: Json): Json[] => [value ?? []].flat();
const textOf = (value: Json): string => (typeof value === 'string' ? value : (JSON.stringify(value) ?? ''));
const thinking = (text: Json): Part[] => (text ? [{ kind: 'thinking', text: textOf(text) }] : []);
const plainTextOf = (content: Json): string =>
  partsOf(content)
    .map(({ text }) => text)
    .join('\n');

export function parseJson(text: string): Json {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** `value` is a message, a block of its content, or a list of those. */
function partsOf(value: Json): Part[] {
  if (value === undefined || value === null || value === '') return [];
  if (Array.isArray(value)) return value.flatMap(partsOf);
  if (typeof value !== 'object') return [{ kind: 'text', text: textOf(value) }];
  const type = textOf(value.type);
  const call = value.function ?? value.functionCall ?? value.toolUse ?? (/_(call|use)$/.test(type) && value);
  if (call?.name)
    return [
      { kind: 'tool call', name: textOf(call.name), text: textOf(call.arguments ?? call.args ?? call.input) },
    ];
  // The gateway of the AI SDK.
  if (type === 'tool-call')
    return [{ kind: 'tool call', name: textOf(value.toolName), text: textOf(value.input) }];
  if (type === 'tool-result')
    return [{ kind: 'tool result', text: textOf(value.output?.value ?? value.result) }];
  const result =
    value.functionResponse ??
    value.toolResult ??
    (/(_call_output|^(tool|function)_result)$/.test(type) && value);
  if (result)
    return [
      {
        kind: 'tool result',
        text: plainTextOf(result.output ?? result.content ?? result.response ?? result.result),
      },
    ];
  if (type === 'reasoning' || type === 'thought')
    return thinking(plainTextOf([value.summary, value.content, value.text]));
  if (type === 'thinking' || value.thought) return thinking(value.thinking ?? value.text);
  if (value.reasoningContent) return thinking(value.reasoningContent.reasoningText?.text);
  if (typeof value.text === 'string') return partsOf(value.text);
  const inner = [value.content, value.parts, value.refusal, value.tool_calls];
  const thought = thinking(value.reasoning_content ?? value.reasoning ?? value.thinking);
  if (value.role || thought.length > 0 || inner.some((one) => one !== undefined))
    return [...thought, ...partsOf(inner)];
  return [{ kind: 'raw', text: textOf(value) }];
}

/** OpenAI's chat. A stream sends a call's arguments in pieces, and parallel calls may take turns. */
function partsOfChoices(choices: Json[]): Part[] {
  const calls = new Map<unknown, { name: string; arguments: string }>();
  const parts = choices.flatMap(({ message, delta, text }) => {
    for (const { index, id, function: piece } of listOf(delta?.tool_calls)) {
      const key = index ?? id ?? [...calls.keys()].at(-1);
      const call = calls.get(key) ?? { name: '', arguments: '' };
      calls.set(key, {
        name: call.name || piece?.name,
        arguments: call.arguments + textOf(piece?.arguments ?? ''),
      });
    }
    return partsOf(message ?? text ?? { ...delta, tool_calls: null });
  });
  return [...parts, ...partsOf(Array.from(calls.values(), (call) => ({ function: call })))];
}

/** Anthropic's stream of blocks, and Gemini's of the steps of an interaction. */
function partsOfBlocks(events: Json[]): Part[] {
  const blocks = new Map<unknown, Json>();
  for (const { index, content_block, step, delta } of events) {
    if (content_block) blocks.set(index, content_block);
    else if (step) blocks.set(index, { ...step, arguments: undefined });
    const block = blocks.get(index);
    if (!block || !delta) continue;
    const piece = delta.partial_json ?? delta.arguments;
    if (piece) block.arguments = (block.arguments ?? '') + piece;
    for (const field of ['text', 'thinking'])
      if (delta[field]) block[field] = (block[field] ?? '') + delta[field];
  }
  return partsOf([...blocks.values()]);
}

/** A plain answer of the AI SDK's gateway, or an event of its stream. */
function contentOfGateway(event: Json): Json {
  if (event.type === 'text-delta') return event.delta;
  if (event.type === 'reasoning-delta') return { type: 'reasoning', text: event.delta };
  return event.type === 'tool-call' ? event : event.finishReason && event.content;
}

/** A plain answer is a single event. */
function partsOfEvents(events: Json[]): Part[] {
  const all = (pick: (event: Json) => Json): Json[] => events.flatMap((event) => listOf(pick(event)));
  const readers = [
    () => [...groupsOf(all((event) => event.choices))].flatMap((choices) => joined(partsOfChoices(choices))),
    // OpenAI's responses, streamed and plain, and Bedrock's Converse.
    () => partsOf(all((event) => (event.type === 'response.output_item.done' ? event.item : null))),
    () =>
      partsOf(
        all(
          (event) => event.response?.output ?? event.output?.message ?? (event.object ? event.output : null),
        ),
      ),
    // Anthropic, streamed and plain.
    () => partsOfBlocks(events),
    () => partsOf(all((event) => (event.type === 'message' ? event.content : null))),
    () => joined(partsOf(all(contentOfGateway))),
    // Gemini, and Ollama.
    () => partsOf(all((event) => event.steps)),
    () =>
      [...groupsOf(all((event) => event.candidates))].flatMap((some) =>
        joined(partsOf(some.map(({ content }) => content))),
      ),
    () =>
      joined(
        partsOf(
          all((event) =>
            'done' in event
              ? (event.message ?? { thinking: event.thinking, content: event.response ?? null })
              : null,
          ),
        ),
      ),
  ];
  for (const read of readers) {
    const parts = read();
    if (parts.length > 0) return parts;
  }
  return [];
}

/** A request may ask for several alternatives, whose pieces take turns. */
function groupsOf(pieces: Json[]): Iterable<Json[]> {
  const groups = new Map<unknown, Json[]>();
  for (const piece of pieces) {
    const index = piece.index ?? 0;
    if (!groups.get(index)?.push(piece)) groups.set(index, [piece]);
  }
  return groups.values();
}

/** Joins the pieces of a stream's text. */
function joined(pieces: readonly Part[]): Part[] {
  const parts: Part[] = [];
  for (const piece of pieces) {
    const goesOn = piece.kind === parts.at(-1)?.kind && (piece.kind === 'text' || piece.kind === 'thinking');
    parts.push(goesOn ? { ...piece, text: parts.pop()!.text + piece.text } : piece);
  }
  return parts;
}

function orRaw(text: string, read: () => Part[]): Part[] {
  try {
    const parts = read();
    if (parts.length > 0) return parts;
  } catch {
    // The JSON has a vendor's field names, but another shape.
  }
  return [{ kind: 'raw', text }];
}

/** `body` is JSON, an event stream, or lines of JSON. */
export function partsOfAnswer(body: string): Part[] {
  const lines = (): Json[] =>
    body.match(/(?<=^|^data: ?)\{.*/gm)?.flatMap((line) => parseJson(line) ?? []) ?? [];
  return orRaw(body, () => partsOfEvents(listOf(parseJson(body) ?? lines())));
}

/** The system prompt comes first. `settings` has the other fields of the request, such as its tools. */
export function messagesOf(request: Readonly<Record<string, unknown>>): {
  messages: Message[];
  settings: string;
} {
  const message = (item: Json, usual: string): Message => {
    const parts = orRaw(textOf(item), () => partsOf(item));
    // OpenAI's responses list calls and their results without a role.
    const implied = { 'tool call': 'assistant', thinking: 'assistant', 'tool result': 'tool' }[
      parts[0].kind as string
    ];
    return { role: usual === 'system' ? usual : textOf(item?.role ?? implied ?? usual), parts };
  };
  const messages = [
    ...SYSTEM_FIELDS.flatMap((field) => (request[field] ? message(request[field], 'system') : [])),
    ...MESSAGE_FIELDS.flatMap((field) => listOf(request[field]).map((item) => message(item, 'user'))),
  ];
  const others = Object.entries(request).filter(
    ([field]) => ![...SYSTEM_FIELDS, ...MESSAGE_FIELDS].includes(field),
  );
  return { messages, settings: JSON.stringify(Object.fromEntries(others), null, 2) };
}
