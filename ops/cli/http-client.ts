/** Questions to the HTTP door of a broker, for commands that need no connection of an agent. */
import { setTimeout as sleep } from 'node:timers/promises';
import { FlowbusError, isErrorCode } from '../../lib/errors.js';
import { type ClientOptions, DEFAULT_URL } from './options.js';

/** How long an answer may take (ms): longer than a shard waits for the others. */
const PATIENCE = 15_000;
/** Milliseconds between two attempts with --wait. */
const RETRY = 250;

export class HttpClient {
  readonly #urls: readonly URL[];
  readonly #headers: Record<string, string>;
  /** Milliseconds that the next question waits for a broker. */
  #wait: number;

  /** Throws BAD_OPTION for what is no URL of a broker. */
  constructor({ url, token, wait = 0 }: ClientOptions) {
    this.#wait = wait;
    const urls = url === undefined || url.length === 0 ? [DEFAULT_URL] : url;
    this.#urls = urls.map(httpUrl);
    this.#headers = token === undefined ? {} : { authorization: `Bearer ${token}` };
  }

  /** The answer of the first broker that can be reached. Rejects with what it refuses, CONNECT_FAILED, TIMEOUT. */
  async ask<T>(method: string, path: string, query = new URLSearchParams()): Promise<T> {
    await this.#awaitBroker();
    const problems: string[] = [];
    for (const base of this.#urls) {
      const url = new URL(path, base);
      url.search = query.toString();
      let response: Response;
      let body: unknown;
      try {
        response = await fetch(url, {
          method,
          headers: this.#headers,
          signal: AbortSignal.timeout(PATIENCE),
        });
        body = await response.json();
      } catch (error) {
        if (error instanceof Error && error.name === 'TimeoutError')
          throw new FlowbusError('TIMEOUT', `${base.origin} did not answer within ${PATIENCE} ms`);
        problems.push(`${base.origin}: ${reasonOf(error)}`);
        continue;
      }
      if (response.ok) return body as T;
      const { code, message } = body as { code?: unknown; message?: unknown };
      throw new FlowbusError(
        typeof code === 'string' && isErrorCode(code) ? code : 'INTERNAL',
        typeof message === 'string' ? message : `${base.origin} answered with status ${response.status}`,
      );
    }
    throw new FlowbusError('CONNECT_FAILED', problems.join('; '));
  }

  /** Asks for readiness, because the question itself may change something and must not be repeated. */
  async #awaitBroker(): Promise<void> {
    const end = performance.now() + this.#wait;
    for (let left = this.#wait; left > 0; left = Math.ceil(end - performance.now())) {
      const limit = Math.min(left, PATIENCE);
      if ((await Promise.all(this.#urls.map((base) => isReady(base, limit)))).includes(true)) break;
      await sleep(Math.min(left, RETRY));
    }
    this.#wait = 0;
  }
}

/** `ws://host` as `http://host`, `wss:` as `https:`: all doors have one port. */
function httpUrl(text: string): URL {
  const url = URL.canParse(text) ? new URL(text.replace(/^ws/, 'http')) : null;
  if (url === null || !/^https?:$/.test(url.protocol))
    throw new FlowbusError('BAD_OPTION', `--url ${JSON.stringify(text)}: it must be such as ${DEFAULT_URL}`);
  return url;
}

async function isReady(base: URL, limit: number): Promise<boolean> {
  try {
    const response = await fetch(new URL('/readyz', base), { signal: AbortSignal.timeout(limit) });
    await response.arrayBuffer();
    return response.status < 500;
  } catch {
    return false;
  }
}

function reasonOf(error: unknown): string {
  const cause = error instanceof Error ? (error.cause ?? error) : error;
  return cause instanceof Error ? cause.message || String((cause as { code?: unknown }).code) : String(cause);
}
