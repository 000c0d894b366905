/** All MCP tools of the doors share this time limit, progress, wording of errors and paging. */
import { isUtf8 } from 'node:buffer';
import { setMaxListeners } from 'node:events';
import type { McpServer, ServerContext } from '@modelcontextprotocol/server';
import { z } from 'zod';
import { endsWithin } from '../../lib/client/clock.js';
import type { EncodedPayload } from '../../lib/client/payload.js';
import { describe, type ErrorCode, FlowbusError } from '../../lib/errors.js';
import { LARGEST_MESSAGE } from '../../lib/wire/stand-in.js';
import { encodeInput } from '../cli/input.js';
import { START } from './explain.js';
import { exceedsJsonLimits } from './json-limits.js';
import { label } from './label.js';

/** A wait ends after this many seconds. Many hosts cut a call off after 60. */
const DEFAULT_WAIT = 30;
/** A result has this many characters of one payload. Claude Code refuses a result beyond 25,000 tokens. */
export const PAGE = 20_000;
/** The library ends a connection over stdio at a longer call (bytes). The largest payload fits, with its escapes. */
export const STDIO_LIMITS = { maxBufferSize: 2 * LARGEST_MESSAGE };
/** Beyond its wait, a call gives the broker this long (ms). Its last line gets less. */
const PATIENCE = 15_000;
const LAST_LINE_PATIENCE = 3000;
const PROGRESS_EVERY = 2000;

/** These replace the remedies that are meant for programmers. */
const ADVICE: Partial<Record<ErrorCode, string>> = {
  NO_MAILBOX:
    'Nobody has served this name yet. Call list_agents for the names. To let a task wait for its first worker, set wait_for_worker.',
  UNKNOWN_TASK: 'You have given no task with this id. Call wait_for_task without an id to see your tasks.',
  NO_QUESTION: 'The task is not waiting for this answer. Call wait_for_task to see how it stands.',
  NO_JOURNAL: `The broker has no data directory, so it keeps no tasks. Ask your user to start it with: ${START}`,
};

export interface Call {
  readonly id: string | number;
  /** Fires when the host cuts the call off, and when the call has ended. */
  readonly signal: AbortSignal;
  /** How long the call may wait (ms). */
  readonly wait: number;
}

export interface Tool<Shape extends z.ZodRawShape> {
  readonly description: string;
  readonly input: Shape;
  readonly isReadOnly?: boolean;
  readonly isDestructive?: boolean;
  run(input: z.infer<z.ZodObject<Shape>>, call: Call): Promise<string>;
}

export const SECONDS = z
  .number()
  .min(0)
  .max(3600)
  .optional()
  .describe('The longest wait. Usually leave it out.');
export const OFFSET = z.number().int().min(0).optional().describe('Where to read on in a long text.');

export class Tools {
  readonly #server: McpServer;
  readonly #waiting: () => Promise<string>;
  readonly #seconds: number;

  /** `waiting` gives the last line of each result, which says how much waits. */
  constructor(server: McpServer, waiting: () => Promise<string>, seconds = DEFAULT_WAIT) {
    this.#server = server;
    this.#waiting = waiting;
    this.#seconds = seconds;
  }

  add<Shape extends z.ZodRawShape>(name: string, tool: Tool<Shape>): void {
    const { description, input, isReadOnly = false, isDestructive = false } = tool;
    const names = Object.keys(input).join(', ') || 'no arguments';
    // A misspelt argument must not pass for an absent one.
    const inputSchema: z.ZodType = z.strictObject(input, {
      error: (issue) =>
        issue.code === 'unrecognized_keys'
          ? `Leave out ${issue.keys.join(', ')}. It takes ${names}.`
          : undefined,
    });
    const annotations = { readOnlyHint: isReadOnly, destructiveHint: isDestructive };
    this.#server.registerTool(name, { description, inputSchema, annotations }, async (given, context) => {
      const { text, isError } = await this.#run(tool, given as z.infer<z.ZodObject<Shape>>, context).then(
        (text) => ({ text, isError: false }),
        (error) => ({ text: wordsForModel(error), isError: true }),
      );
      const waiting = await within(this.#waiting(), LAST_LINE_PATIENCE).catch(() => '');
      return { content: [{ type: 'text', text: `${text}\n\n${waiting}`.trimEnd() }], isError };
    });
  }

  async #run<Shape extends z.ZodRawShape>(
    tool: Tool<Shape>,
    input: z.infer<z.ZodObject<Shape>>,
    { mcpReq }: ServerContext,
  ): Promise<string> {
    const { seconds = 'seconds' in tool.input ? this.#seconds : 0 } = input as { seconds?: number };
    const ended = new AbortController();
    // One call may watch many tasks.
    setMaxListeners(0, ended.signal);
    const progressToken = mcpReq._meta?.progressToken;
    let progress = 0;
    const ticker = setInterval(() => {
      if (progressToken === undefined) return;
      const params = { progressToken, progress: ++progress, message: 'waiting' };
      mcpReq.notify({ method: 'notifications/progress', params }).catch(() => {});
    }, PROGRESS_EVERY);
    const end = (): void => {
      clearInterval(ticker);
      ended.abort();
    };
    mcpReq.signal.addEventListener('abort', end);
    try {
      mcpReq.signal.throwIfAborted();
      const call = { id: mcpReq.id, signal: ended.signal, wait: Math.round(seconds * 1000) };
      return await within(tool.run(input, call), call.wait + PATIENCE);
    } finally {
      end();
    }
  }
}

async function within<T>(work: Promise<T>, limit: number): Promise<T> {
  if (await endsWithin(work, limit)) return work;
  throw new Error(
    'The broker has not answered in time, but the call may still take effect. Check before you repeat it.',
  );
}

function wordsForModel(error: unknown): string {
  if (!(error instanceof FlowbusError)) return describe(error);
  return `${error.code}: ${ADVICE[error.code] ?? error.message}`;
}

/** A JSON object or array travels as JSON, and all else as text. */
export function payloadOf(text: string): EncodedPayload {
  const bytes = Buffer.from(text);
  return encodeInput(bytes, exceedsJsonLimits(bytes) ? 'text' : 'auto');
}

/** Labels one page of a payload. `next` is the offset of the next page, or null after the last one. */
export function pageOf(
  from: string,
  what: string,
  payload: Uint8Array,
  offset = 0,
): { text: string; next: number | null } {
  if (!isUtf8(payload) || payload.includes(0))
    return { text: label(from, what, `(${payload.length} bytes of binary data, not shown)`), next: null };
  const whole = new TextDecoder().decode(payload);
  // A page must not end in the middle of a character.
  const end = offset + PAGE + Number((whole.codePointAt(offset + PAGE - 1) ?? 0) > 0xffff);
  const text = label(from, what, whole.slice(offset, end));
  if (end >= whole.length) return { text, next: null };
  return { text: `${text}\n${whole.length - end} more characters follow.`, next: end };
}
