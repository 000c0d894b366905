/** The answers of the mock model in each vendor's format. Every id is random, as it is with a real model. */
import { randomUUID } from 'node:crypto';

export interface Turn {
  readonly model: string;
  /** The name of the tool, and the arguments of each call. The last turn has `text` and no calls. */
  readonly tool: string;
  readonly calls: readonly object[];
  readonly text: string | null;
  /** OpenAI's chat streams have counts only on request. */
  readonly includesUsage: boolean;
}

export interface Answer {
  readonly whole: object;
  /** The events of a stream up to its last text or tool call, and the rest. */
  readonly head: readonly object[];
  readonly tail: readonly (object | string)[];
}

const id = (prefix: string): string => prefix + randomUUID().slice(0, 8);
const wordsOf = (text: string | null): string[] => text?.split(/(?<= )/) ?? [];

function chat({ model, tool: name, calls, text, includesUsage }: Turn): Answer {
  const common = { id: id('chatcmpl-'), created: 1, model };
  const tools = calls.map((input, index) => ({
    index,
    id: id('call_'),
    type: 'function',
    function: { name, arguments: JSON.stringify(input) },
  }));
  const message = { role: 'assistant', content: text, ...(text === null && { tool_calls: tools }) };
  const end = { index: 0, finish_reason: text ? 'stop' : 'tool_calls' };
  const usage = {
    prompt_tokens: 100,
    completion_tokens: 20,
    total_tokens: 120,
    prompt_tokens_details: { cached_tokens: 60 },
  };
  const chunk = (...choices: object[]) => ({ ...common, object: 'chat.completion.chunk', choices });
  const deltas = text ? wordsOf(text).map((content) => ({ role: 'assistant', content })) : [message];
  return {
    whole: { ...common, object: 'chat.completion', choices: [{ ...end, message }], usage },
    head: deltas.map((delta) => chunk({ index: 0, delta, finish_reason: null })),
    tail: [chunk({ ...end, delta: {} }), ...(includesUsage ? [{ ...chunk(), usage }] : []), '[DONE]'],
  };
}

function responses({ model, tool: name, calls, text }: Turn): Answer {
  const status = 'completed';
  const content = [{ type: 'output_text', text, annotations: [] }];
  const output = text
    ? [{ type: 'message', id: id('msg_'), role: 'assistant', status, content }]
    : calls.map((input) => ({
        type: 'function_call',
        id: id('fc_'),
        call_id: id('call_'),
        name,
        arguments: JSON.stringify(input),
        status,
      }));
  const usage = {
    input_tokens: 100,
    output_tokens: 20,
    total_tokens: 120,
    input_tokens_details: { cached_tokens: 60 },
    output_tokens_details: { reasoning_tokens: 0 },
  };
  const response = {
    id: id('resp_'),
    object: 'response',
    created_at: 1,
    model,
    status,
    error: null,
    output,
    usage,
  };
  return {
    whole: response,
    head: [
      { type: 'response.created', response: { ...response, status: 'in_progress', output: [], usage: null } },
      ...output.flatMap((item, output_index) => [
        { type: 'response.output_item.added', output_index, item },
        ...wordsOf(text).map((delta) => ({
          type: 'response.output_text.delta',
          output_index,
          content_index: 0,
          item_id: item.id,
          delta,
        })),
        { type: 'response.output_item.done', output_index, item },
      ]),
    ],
    tail: [{ type: 'response.completed', response }],
  };
}

function anthropic({ model, tool: name, calls, text }: Turn): Answer {
  const content = text
    ? [{ type: 'text', text }]
    : calls.map((input) => ({ type: 'tool_use', id: id('toolu_'), name, input }));
  const usage = {
    input_tokens: 40,
    cache_read_input_tokens: 60,
    cache_creation_input_tokens: 0,
    output_tokens: 20,
  };
  const stop = { stop_reason: text ? 'end_turn' : 'tool_use', stop_sequence: null };
  const message = { id: id('msg_'), type: 'message', role: 'assistant', model, content, ...stop, usage };
  const deltasOf = (index: number) =>
    text
      ? wordsOf(text).map((word) => ({ type: 'text_delta', text: word }))
      : [{ type: 'input_json_delta', partial_json: JSON.stringify(calls[index]) }];
  return {
    whole: message,
    head: [
      {
        type: 'message_start',
        message: { ...message, content: [], stop_reason: null, usage: { ...usage, output_tokens: 1 } },
      },
      ...content.flatMap((block, index) => [
        {
          type: 'content_block_start',
          index,
          content_block: { ...block, ...(text ? { text: '' } : { input: {} }) },
        },
        ...deltasOf(index).map((delta) => ({ type: 'content_block_delta', index, delta })),
        { type: 'content_block_stop', index },
      ]),
    ],
    tail: [
      { type: 'message_delta', delta: stop, usage: { input_tokens: null, output_tokens: 20 } },
      { type: 'message_stop' },
    ],
  };
}

function gemini({ model, tool: name, calls, text }: Turn): Answer {
  const parts = text ? [{ text }] : calls.map((args) => ({ functionCall: { name, args } }));
  const answer = (parts: object[], finishReason?: string) => ({
    responseId: id('r'),
    modelVersion: model,
    candidates: [{ content: { role: 'model', parts }, finishReason }],
    usageMetadata: {
      promptTokenCount: 100,
      cachedContentTokenCount: 60,
      candidatesTokenCount: 15,
      thoughtsTokenCount: 5,
      totalTokenCount: 120,
    },
  });
  return {
    whole: answer(parts, 'STOP'),
    head: text ? wordsOf(text).map((word) => answer([{ text: word }])) : [answer(parts)],
    tail: [answer([{ text: '' }], 'STOP')],
  };
}

/** Google's Interactions API. */
function interactions({ model, tool: name, calls, text }: Turn): Answer {
  const steps = text
    ? [{ type: 'model_output', content: [{ type: 'text', text }] }]
    : calls.map((input) => ({ type: 'function_call', id: id('call_'), name, arguments: input }));
  const usage = {
    total_input_tokens: 100,
    total_cached_tokens: 60,
    total_output_tokens: 15,
    total_thought_tokens: 5,
    total_tokens: 120,
  };
  const begun = { id: id('v1_'), object: 'interaction', model, status: 'in_progress' };
  const ended = { ...begun, status: text ? 'completed' : 'requires_action', usage };
  const deltasOf = (index: number) =>
    text
      ? wordsOf(text).map((word) => ({ type: 'text', text: word }))
      : [{ type: 'arguments_delta', arguments: JSON.stringify(calls[index]) }];
  return {
    whole: { ...ended, steps },
    head: [
      { event_type: 'interaction.created', interaction: begun },
      ...steps.flatMap((step, index) => [
        { event_type: 'step.start', index, step: text ? { type: step.type } : { ...step, arguments: {} } },
        ...deltasOf(index).map((delta) => ({ event_type: 'step.delta', index, delta })),
        { event_type: 'step.stop', index },
      ]),
    ],
    tail: [{ event_type: 'interaction.completed', interaction: ended }, '[DONE]'],
  };
}

/** The gateway of the AI SDK. Its answers do not name the model. */
function gateway({ tool: toolName, calls, text }: Turn): Answer {
  const toolCalls = calls.map((input) => ({
    type: 'tool-call',
    toolCallId: id('call_'),
    toolName,
    input: JSON.stringify(input),
  }));
  const end = {
    finishReason: { unified: text ? 'stop' : 'tool-calls' },
    usage: {
      inputTokens: { total: 100, noCache: 40, cacheRead: 60, cacheWrite: 0 },
      outputTokens: { total: 20, text: 15, reasoning: 5 },
    },
  };
  const block = (kind: string, id: string, deltas: string[], start = {}) => [
    { type: `${kind}-start`, id, ...start },
    ...deltas.map((delta) => ({ type: `${kind}-delta`, id, delta })),
    { type: `${kind}-end`, id },
  ];
  return {
    whole: { content: text ? [{ type: 'text', text }] : toolCalls, ...end, warnings: [] },
    head: [
      { type: 'stream-start', warnings: [] },
      ...(text ? block('text', id('text_'), wordsOf(text)) : []),
      ...toolCalls.flatMap((call) => [
        ...block('tool-input', call.toolCallId, [call.input], { toolName }),
        call,
      ]),
    ],
    tail: [{ type: 'finish', ...end }],
  };
}

/** By the end of the path. */
export const FORMATS: Record<string, (turn: Turn) => Answer> = {
  '/chat/completions': chat,
  '/responses': responses,
  '/messages': anthropic,
  ':generateContent': gemini,
  ':streamGenerateContent': gemini,
  '/interactions': interactions,
  '/language-model': gateway,
};
