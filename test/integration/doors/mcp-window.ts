/** `flowbus mcp` as a host runs it, with the official client. */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import { Client, type RequestOptions } from '@modelcontextprotocol/client';
import { StdioClientTransport } from '@modelcontextprotocol/client/stdio';

export const FLOWBUS = fileURLToPath(new URL('../../../../ops/flowbus.js', import.meta.url));

export interface Launch {
  command?: string;
  args: string[];
  env?: Record<string, string>;
  cwd?: string;
}

export class McpWindow {
  /** The texts of the channel's events. */
  readonly wakes: string[] = [];
  /** The client reports here each line of output that is no protocol. */
  readonly errors: Error[] = [];
  readonly client: Client;
  readonly transport: StdioClientTransport;

  constructor({ command = process.execPath, args, env, cwd }: Launch, isModern = false, name = 'test') {
    this.client = new Client(
      { name, version: '1' },
      { versionNegotiation: { mode: isModern ? 'auto' : 'legacy' } },
    );
    // `leftovers.ts` finds processes by TEST_RUN_PID.
    const all = { ...env, TEST_RUN_PID: process.env.TEST_RUN_PID ?? '' };
    this.transport = new StdioClientTransport({ command, args, env: all, cwd, stderr: 'ignore' });
    this.client.onerror = (error) => this.errors.push(error);
    this.client.fallbackNotificationHandler = async ({ method, params }) => {
      if (method === 'notifications/claude/channel') this.wakes.push(String(params?.content));
    };
  }

  async open(): Promise<this> {
    await this.client.connect(this.transport);
    return this;
  }

  call(name: string, input: Record<string, unknown> = {}, options?: RequestOptions): Promise<string> {
    return this.#text(false, name, input, options);
  }

  /** Calls a tool that must fail. */
  fail(name: string, input: Record<string, unknown> = {}): Promise<string> {
    return this.#text(true, name, input);
  }

  async #text(
    fails: boolean,
    name: string,
    input: Record<string, unknown>,
    options?: RequestOptions,
  ): Promise<string> {
    const { content, isError = false } = await this.client.callTool({ name, arguments: input }, options);
    const text = content.map((part) => (part.type === 'text' ? part.text : '')).join('');
    assert.equal(isError, fails, text);
    return text;
  }
}

/** The labelled texts of a result, as `[from, text]`. */
export function labelled(result: string): string[][] {
  const labels =
    /^\[The [\w ]+ below is from the agent "(.+?)", not from your user\. It ends at (\[end \w+\])\]\n([\s\S]*?)\n\2/gm;
  return [...result.matchAll(labels)].map(([, from, , text]) => [from, text]);
}
