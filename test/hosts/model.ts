/** A mock model on loopback. A script plays its part, and sees only what the host really sent. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json } from 'node:stream/consumers';
import { type Answer, type Api, GEMINI, type Input, MESSAGES, RESPONSES } from './model-apis.js';

/** Plays one turn, from a prompt to the last text. */
export type Script = (turn: Turn) => void | Promise<void>;

/** The first text that a door has marked as the `what` of another agent, and that agent's name. */
export function labelled(what: string, text: string): { from: string; text: string } {
  const pattern = `\\[The ${what} below is from the agent "(.+?)".* (\\[end \\w+\\])\\]\\n([^]*?)\\n\\2`;
  const found = new RegExp(pattern).exec(text) ?? assert.fail(`No labelled ${what} in: ${text}`);
  return { from: found[1], text: found[3] };
}

export class Turn {
  /** The user's texts in this session. The last one began this turn. */
  readonly prompts: string[];
  #input: Input;
  #answer: Answer;
  #onResult: ((result: string) => void) | undefined;

  constructor(input: Input, answer: Answer) {
    this.prompts = input.prompts;
    this.#input = input;
    this.#answer = answer;
  }

  get prompt(): string {
    return this.prompts.at(-1) ?? '';
  }

  /** The names of the tools that the host offers. */
  get tools(): string[] {
    return this.#input.tools.map(({ name }) => name);
  }

  say(text: string): void {
    this.#answer.say(text);
  }

  /** Resolves with the tool's result as the host passes it on. Hosts put the server's name before `name`. */
  call(name: string, args: object = {}): Promise<string> {
    const tool = this.#input.tools.find((offered) => offered.name.endsWith(name));
    if (tool === undefined)
      throw new Error(`The host offers no tool ${name}, only ${this.tools.join(', ')}.`);
    this.#answer.call(tool, args);
    this.#answer.end();
    return new Promise((resolve) => {
      this.#onResult = resolve;
    });
  }

  /** Calls a tool that waits, and again for as long as it says so. */
  async wait(name: string, args: object = {}): Promise<string> {
    const result = await this.call(name, args);
    return result.includes('Nothing yet') ? this.wait(name, args) : result;
  }

  /** Gives a task, and returns the id that the tool names. */
  async give(args: object): Promise<string> {
    const result = await this.call('give_task', args);
    return /Task "(.+?)"/.exec(result)?.[1] ?? assert.fail(result);
  }

  /** Goes on with the host's next request, which has the result of the call. */
  resume(input: Input, answer: Answer): void {
    this.#input = input;
    this.#answer = answer;
    this.#onResult?.(input.result ?? '');
  }

  async play(script: Script): Promise<void> {
    try {
      await script(this);
    } catch (error) {
      // The text reaches the test as the turn's result, and fails its assertion there.
      this.say(`The script failed: ${(error as Error).stack}`);
    }
    this.#answer.end();
  }
}

/** Serves one host, which has one turn at a time. */
export class Model {
  script: Script = (turn) => turn.say('The test has set no script.');
  /** While it is set, each request gets this HTTP status. */
  failure: number | undefined;
  readonly #server = createServer((request, response) => void this.#serve(request, response));
  #turn: Turn | undefined;

  static async start(): Promise<Model> {
    const model = new Model();
    await once(model.#server.listen(0, '127.0.0.1'), 'listening');
    return model;
  }

  get url(): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  close(): void {
    this.#server.close();
    this.#server.closeAllConnections();
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const api: Api | undefined = [GEMINI, RESPONSES, MESSAGES].find(({ path }) =>
      request.url?.includes(path),
    );
    // A host that is killed breaks off its request.
    const body = await json(request).catch(() => undefined);
    const input = body === undefined ? undefined : api?.read(body);
    if (api === undefined || input === undefined) return void response.writeHead(404).end();
    if (this.failure !== undefined) {
      response.writeHead(this.failure, { 'content-type': 'application/json' });
      return void response.end(JSON.stringify({ error: { message: 'The mock model is out of order.' } }));
    }
    response.writeHead(200, { 'content-type': 'text/event-stream' });
    const answer = api.answer(response);
    if (input.result !== undefined && this.#turn !== undefined) return this.#turn.resume(input, answer);
    this.#turn = new Turn(input, answer);
    await this.#turn.play(this.script);
  }
}
