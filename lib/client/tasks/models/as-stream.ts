/** Turns a stored whole answer into a stream, for a replay whose code now asks for one. Each text is one delta. */
import type { Json } from './json.js';

/** Google's streams have paths of their own. */
const STREAM_OF = new Map([
  ...['completions', 'responses', 'messages', 'chat', 'generate', 'language-model'].map(
    (api) => [`${api} false`, `${api} true`] as const,
  ),
  ['generateContent false', 'streamGenerateContent true'],
  ['rawPredict false', 'streamRawPredict true'],
]);
/** By the type of an item or part of OpenAI's responses: the field that arrives in deltas, and the name of its events. */
const DELTAS = new Map([
  ['output_text', ['text', 'output_text']],
  ['refusal', ['refusal', 'refusal']],
  ['reasoning_text', ['text', 'reasoning_text']],
  ['summary_text', ['text', 'reasoning_summary_text']],
  ['function_call', ['arguments', 'function_call_arguments']],
  ['custom_tool_call', ['input', 'custom_tool_call_input']],
  ['code_interpreter_call', ['code', 'code_interpreter_call_code']],
]);

/** Both are values of `PaidRequest.format`. */
export function canStream(stored: string, wanted: string): boolean {
  return STREAM_OF.get(stored) === wanted;
}

/** `type` is the content type. Throws if the body is not JSON. */
export function asStream(wanted: string, body: Uint8Array): { type: string; body: Uint8Array } {
  const answer = JSON.parse(new TextDecoder().decode(body));
  const isOllama = wanted === 'chat true' || wanted === 'generate true';
  const text = isOllama ? `${JSON.stringify(answer)}\n` : eventsOf(answer).join('');
  return {
    type: isOllama ? 'application/x-ndjson' : 'text/event-stream',
    body: new TextEncoder().encode(text),
  };
}

/** Goes by the answer's shape, because Vertex serves several vendors under one path. */
function eventsOf(answer: Json): string[] {
  const data = (event: Json): string => `data: ${JSON.stringify(event)}\n\n`;
  const named = (type: string, fields: Json): string => `event: ${type}\n${data({ type, ...fields })}`;
  if (answer.choices) return [...completionChunks(answer).map(data), 'data: [DONE]\n\n'];
  if (answer.type === 'message') return [...messageEvents(answer)].map((event) => named(...event));
  if (answer.finishReason) return gatewayParts(answer).map(data);
  if (answer.object !== 'response') return [data(answer)];
  return [...responseEvents(answer)].map(([type, fields], n) =>
    named(`response.${type}`, { ...fields, sequence_number: n }),
  );
}

function completionChunks(answer: Json): Json[] {
  // The older text completions have the same shape in a stream.
  if (!answer.choices[0]?.message) return [answer];
  // OpenAI's client would count the logprobs of a first chunk twice, so that chunk has only the role.
  const choices = answer.choices.flatMap(
    ({ message: { role, ...delta }, ...choice }: Json, index: number) => {
      delta.tool_calls &&= delta.tool_calls.map((call: Json, n: number) => ({ ...call, index: n }));
      return [
        { index, delta: { role }, finish_reason: null },
        { ...choice, index, delta },
      ];
    },
  );
  // The usage gets no chunk of its own: code that has not asked for it expects a choice in every chunk.
  return choices.map((choice: Json) => ({
    ...answer,
    object: 'chat.completion.chunk',
    choices: [choice],
    usage: choice === choices.at(-1) ? (answer.usage ?? null) : null,
  }));
}

/** The gateway of the AI SDK. */
function gatewayParts({ content, warnings = [], finishReason, usage, providerMetadata }: Json): Json[] {
  const parts = content.flatMap(({ text, ...part }: Json, n: number) => {
    const [{ type }, id] = [part, `${n}`];
    if (type !== 'text' && type !== 'reasoning') return { ...part, text };
    return [
      { ...part, type: `${type}-start`, id },
      { type: `${type}-delta`, id, delta: text },
      { ...part, type: `${type}-end`, id },
    ];
  });
  return [
    { type: 'stream-start', warnings },
    ...parts,
    { type: 'finish', finishReason, usage, providerMetadata },
  ];
}

function* messageEvents(answer: Json): Generator<[string, Json]> {
  const { content, usage = {} } = answer;
  const stop = Object.entries(answer).filter(([field]) => field.startsWith('stop_'));
  yield [
    'message_start',
    { message: { ...answer, content: [], stop_reason: null, usage: { ...usage, output_tokens: 0 } } },
  ];
  for (const [index, block] of content.entries()) {
    const start = { ...block };
    const deltas = [];
    for (const field of ['text', 'thinking', 'signature'].filter((name) => name in block)) {
      start[field] = '';
      deltas.push({ type: `${field}_delta`, [field]: block[field] });
    }
    if ('input' in block) {
      start.input = {};
      deltas.push({ type: 'input_json_delta', partial_json: JSON.stringify(block.input) });
    }
    start.citations &&= [];
    for (const citation of block.citations ?? []) deltas.push({ type: 'citations_delta', citation });
    yield ['content_block_start', { index, content_block: start }];
    for (const delta of deltas) yield ['content_block_delta', { index, delta }];
    yield ['content_block_stop', { index }];
  }
  yield ['message_delta', { delta: Object.fromEntries(stop), usage }];
  yield ['message_stop', {}];
}

function* responseEvents(response: Json): Generator<[string, Json]> {
  yield ['created', { response: { ...response, status: 'in_progress', output: [], usage: null } }];
  for (const [n, item] of response.output.entries())
    yield* pieceEvents('output_item', 'item', item, { output_index: n, item_id: item.id ?? '' });
  yield [response.status === 'incomplete' ? 'incomplete' : 'completed', { response }];
}

/** An item, or a part of an item, is added empty, then filled, and then repeated whole. */
function* pieceEvents(name: string, key: string, piece: Json, at: Json): Generator<[string, Json]> {
  const [field, stem] = DELTAS.get(piece.type) ?? [];
  const empty = { ...piece, ...(field && { [field]: '' }) };
  for (const list of ['summary', 'content', 'annotations']) empty[list] &&= [];
  yield [`${name}.added`, { ...at, [key]: empty }];
  for (const [n, part] of (piece.summary ?? []).entries())
    yield* pieceEvents('reasoning_summary_part', 'part', part, { ...at, summary_index: n });
  for (const [n, part] of (piece.content ?? []).entries())
    yield* pieceEvents('content_part', 'part', part, { ...at, content_index: n });
  if (field) {
    const shared = stem === 'output_text' ? { ...at, logprobs: piece.logprobs ?? [] } : at;
    yield [`${stem}.delta`, { ...shared, delta: piece[field] ?? '' }];
    for (const [n, annotation] of (piece.annotations ?? []).entries())
      yield [`${stem}.annotation.added`, { ...at, annotation_index: n, annotation }];
    yield [`${stem}.done`, { ...shared, [field]: piece[field] ?? '' }];
  }
  yield [`${name}.done`, { ...at, [key]: piece }];
}
