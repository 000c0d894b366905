/** The three model APIs that the hosts speak, as far as text and calls of tools need them. */
import { randomUUID } from 'node:crypto';
import type { ServerResponse } from 'node:http';

export interface Tool {
  name: string;
  namespace?: string;
}

/** The parts of a request that a script may see. */
export interface Input {
  prompts: string[];
  tools: Tool[];
  /** The result of a tool, unless a prompt follows it. Items of any other kind are passed over. */
  result: string | undefined;
}

/** The event stream that answers one request. */
export interface Answer {
  say(text: string): void;
  call(tool: Tool, args: object): void;
  end(): void;
}

export interface Api {
  path: string;
  /** Gives nothing for a host's own errand, such as finding a title for the session. */
  read(body: unknown): Input | undefined;
  answer(response: ServerResponse): Answer;
}

interface Text {
  text?: string;
}

const textOf = (parts: Text[]): string => parts.flatMap(({ text }) => text ?? []).join('\n');

const send = (response: ServerResponse, event: object): void =>
  void response.write(`data: ${JSON.stringify(event)}\n\n`);

interface GeminiRequest {
  contents: { role: string; parts: (Text & { functionResponse?: { response: Record<string, string> } })[] }[];
  tools?: { functionDeclarations?: Tool[] }[];
}

/** Google's API, for Gemini CLI. */
export const GEMINI: Api = {
  path: ':streamGenerateContent',
  read(body) {
    const { contents, tools = [] } = body as GeminiRequest;
    const last = contents
      .flatMap(({ parts }) => parts)
      .findLast((part) => part.functionResponse ?? part.text);
    const result = last?.functionResponse?.response;
    return {
      prompts: contents
        .flatMap(({ role, parts }) => (role === 'user' ? parts : []))
        .flatMap(({ text }) => (text === undefined || text.startsWith('<session_context>') ? [] : text)),
      tools: tools.flatMap(({ functionDeclarations = [] }) => functionDeclarations),
      result: result && (result.output ?? result.error),
    };
  },
  answer(response) {
    const part = (content: object, finishReason?: string): void =>
      send(response, { candidates: [{ content: { role: 'model', parts: [content] }, finishReason }] });
    return {
      say: (text) => part({ text }),
      call: ({ name }, args) => part({ functionCall: { name, args } }),
      end() {
        part({ text: '' }, 'STOP');
        response.end();
      },
    };
  },
};

interface ResponsesRequest {
  model: string;
  input: { role?: string; content?: Text[]; output?: string | Text[] }[];
  tools: { name?: string; tools?: Tool[] }[];
}

/** OpenAI's Responses API, for Codex. */
export const RESPONSES: Api = {
  path: '/responses',
  read(body) {
    const { model, input, tools } = body as ResponsesRequest;
    if (model !== 'mock') return undefined;
    const result = input.findLast(({ role, output }) => role === 'user' || output !== undefined)?.output;
    return {
      prompts: input.flatMap(({ role, content = [] }) => (role === 'user' ? textOf(content) : [])),
      tools: tools.flatMap(
        ({ name = '', tools: members }) =>
          members?.map((tool) => ({ name: tool.name, namespace: name })) ?? { name },
      ),
      result: Array.isArray(result) ? textOf(result) : result,
    };
  },
  answer(response) {
    const item = (done: object): void => send(response, { type: 'response.output_item.done', item: done });
    return {
      say(text) {
        const message = { type: 'message', id: randomUUID(), role: 'assistant' };
        send(response, { type: 'response.output_item.added', item: { ...message, content: [] } });
        send(response, { type: 'response.output_text.delta', delta: text });
        item({ ...message, content: [{ type: 'output_text', text }] });
      },
      call: (tool, args) =>
        item({ type: 'function_call', call_id: randomUUID(), ...tool, arguments: JSON.stringify(args) }),
      end() {
        send(response, { type: 'response.completed', response: { id: randomUUID() } });
        response.end();
      },
    };
  },
};

interface MessagesRequest {
  messages: { role: string; content: string | (Text & { type: string; content?: string | Text[] })[] }[];
  tools?: Tool[];
}

/** Anthropic's Messages API, for Claude Code. */
export const MESSAGES: Api = {
  path: '/v1/messages?',
  read(body) {
    const { messages, tools = [] } = body as MessagesRequest;
    if (tools.length === 0) return undefined;
    const said = messages
      .filter(({ role }) => role === 'user')
      .map(({ content }) => (typeof content === 'string' ? [{ type: 'text', text: content }] : content));
    const last = said
      .flat()
      .findLast(
        ({ type, text }) => type === 'tool_result' || text?.startsWith('<system-reminder>') === false,
      );
    const result = last && 'content' in last ? last.content : undefined;
    return {
      prompts: said.flat().flatMap(({ text }) => (text === undefined || text.startsWith('<') ? [] : text)),
      tools,
      result: Array.isArray(result) ? textOf(result) : result,
    };
  },
  answer(response) {
    const event = (type: string, fields: object = {}): void => {
      response.write(`event: ${type}\n`);
      send(response, { type, ...fields });
    };
    const usage = { input_tokens: 1, output_tokens: 1 };
    let index = 0;
    let reason = 'end_turn';
    const block = (content_block: object, delta: object): void => {
      const message = { id: `msg_${randomUUID()}`, type: 'message', role: 'assistant', model: 'mock' };
      if (index === 0) event('message_start', { message: { ...message, content: [], usage } });
      event('content_block_start', { index, content_block });
      event('content_block_delta', { index, delta });
      event('content_block_stop', { index: index++ });
    };
    return {
      say: (text) => block({ type: 'text', text: '' }, { type: 'text_delta', text }),
      call({ name }, args) {
        reason = 'tool_use';
        block(
          { type: 'tool_use', id: `toolu_${randomUUID()}`, name, input: {} },
          { type: 'input_json_delta', partial_json: JSON.stringify(args) },
        );
      },
      end() {
        event('message_delta', { delta: { stop_reason: reason }, usage });
        event('message_stop');
        response.end();
      },
    };
  },
};
