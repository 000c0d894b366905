/** Whole answers of models, with the path of each API. Python's tests read them too. */
import type { Json } from '../../lib/client/tasks/models/json.js';

export const TEXT = 'Grüße 🌍\n\ndata: x\u2028';
const input = { city: 'Köln' };
const call = { name: 'weather', arguments: JSON.stringify(input) };
const logprobs = [{ token: 'G', logprob: -0.5, bytes: [71], top_logprobs: [] }];
const source = { type: 'url_citation', url: 'https://example.com', title: 'A', start_index: 0, end_index: 1 };
const usage = { input_tokens: 7, output_tokens: 5 };
const head = { id: 'a', model: 'm' };
const status = 'completed';
const tool_calls = ['c1', 'c2'].map((id) => ({ id, type: 'function', function: call }));
const choice = {
  index: 0,
  finish_reason: 'tool_calls',
  logprobs: { content: logprobs, refusal: null },
  message: { role: 'assistant', content: TEXT, refusal: null, reasoning_content: 'Hm.', tool_calls },
};
const chat = {
  ...head,
  object: 'chat.completion',
  created: 1,
  choices: [choice],
  usage: { prompt_tokens: 7, completion_tokens: 5, total_tokens: 12 },
};
const response = {
  ...head,
  object: 'response',
  created_at: 1,
  status,
  usage,
  output: [
    {
      type: 'reasoning',
      id: 'r',
      encrypted_content: 'e',
      summary: ['Hm.', 'So.'].map((text) => ({ type: 'summary_text', text })),
    },
    {
      type: 'message',
      id: 't',
      role: 'assistant',
      status,
      content: [{ type: 'output_text', text: TEXT, annotations: [source], logprobs }],
    },
    { type: 'function_call', id: 'f', call_id: 'c1', status, ...call },
  ],
};
const rareItems = [
  { type: 'reasoning', id: 'r', summary: [], content: [{ type: 'reasoning_text', text: 'Hm.' }] },
  { type: 'message', id: 't', role: 'assistant', content: [{ type: 'refusal', refusal: 'No.' }] },
  { type: 'custom_tool_call', id: 'u', call_id: 'c2', name: 'sql', input: 'select' },
  { type: 'code_interpreter_call', id: 'i', container_id: 'k', code: '1 + 1', outputs: null },
  { type: 'web_search_call', id: 'w', status },
];
const message = {
  ...head,
  type: 'message',
  role: 'assistant',
  stop_reason: 'tool_use',
  stop_sequence: null,
  stop_details: null,
  usage,
  content: [
    { type: 'thinking', thinking: 'Hm.', signature: 's' },
    { type: 'redacted_thinking', data: 'd' },
    { type: 'text', text: TEXT, citations: [{ type: 'char_location', cited_text: 'G' }] },
    { type: 'tool_use', id: 'c1', name: 'weather', input },
    { type: 'tool_use', id: 'c2', name: 'time', input: {} },
  ],
};
const gemini = {
  candidates: [{ content: { parts: [{ text: TEXT }] }, finishReason: 'STOP' }],
  usageMetadata: { promptTokenCount: 7, candidatesTokenCount: 5 },
};
const ollama = { model: 'm', done: true, prompt_eval_count: 7, eval_count: 5 };

export const ANSWERS: Record<string, [answer: Json, path: string, streamPath?: string]> = {
  chat: [chat, '/chat/completions'],
  choices: [{ ...chat, choices: [choice, { ...choice, index: 1 }] }, '/chat/completions'],
  text: [{ ...chat, object: 'text_completion', choices: [{ index: 0, text: TEXT }] }, '/completions'],
  response: [response, '/responses'],
  incomplete: [{ ...response, status: 'incomplete', output: rareItems }, '/responses'],
  message: [message, '/messages'],
  vertex: [message, '/m:rawPredict', '/m:streamRawPredict'],
  gemini: [gemini, '/m:generateContent', '/m:streamGenerateContent?alt=sse'],
  ollamaChat: [{ ...ollama, message: { role: 'assistant', content: TEXT } }, '/api/chat'],
  ollamaText: [{ ...ollama, response: TEXT }, '/api/generate'],
};
