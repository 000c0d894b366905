/** Keeps the connections of a command open between its requests, so that a TLS handshake serves many of them. */
import http, { type IncomingMessage, type OutgoingHttpHeaders } from 'node:http';
import https from 'node:https';
import type { SecureContext } from 'node:tls';
import { type CreateConnection, dialer } from '../../lib/client/transport/dial.js';
import { trustIn } from '../../lib/client/transport/trust.js';

/** An unused connection is closed after this time (ms), before a broker or a proxy would close it. */
const IDLE = 4000;

export interface HttpRequest {
  readonly method: string;
  readonly signal: AbortSignal;
  readonly headers?: OutgoingHttpHeaders;
  readonly body?: Uint8Array | undefined;
}

/** An agent passes the options of a request on to its `createConnection`. */
interface Dialing {
  readonly dial: CreateConnection;
}

/** By the certificates that they trust. A command has only one `--ca-file`, so this map stays small. */
const pools = new Map<string | undefined, HttpPool>();

export class HttpPool {
  readonly #trust: SecureContext | undefined;
  readonly #plain = agentOf(http);
  readonly #secure = agentOf(https);

  /** Throws BAD_OPTION if `ca` has no certificate. */
  static trusting(ca: string | undefined): HttpPool {
    return pools.getOrInsertComputed(ca, () => new HttpPool(trustIn(ca)));
  }

  private constructor(trust: SecureContext | undefined) {
    this.#trust = trust;
  }

  /** Avoids `fetch`, which ignores proxies. The connection must be made the same way as the SDK's. */
  async send(url: URL, request: HttpRequest): Promise<IncomingMessage> {
    const { method, signal, headers, body } = request;
    const [module, agent] = url.protocol === 'https:' ? [https, this.#secure] : [http, this.#plain];
    const dialing: Dialing = { dial: dialer(url, { signal, trust: this.#trust }) };
    const asking = module.request(url, { method, signal, headers, agent, ...dialing });
    try {
      return await new Promise((resolve, reject) =>
        asking.on('response', resolve).on('error', reject).end(body),
      );
    } catch (error) {
      // The broker may have closed the idle connection just now. Only a GET is repeated, as a change may have taken effect.
      if (!asking.reusedSocket || method !== 'GET' || signal.aborted) throw error;
      return this.send(url, request);
    }
  }
}

function agentOf({ Agent }: Pick<typeof http, 'Agent'>): http.Agent {
  const createConnection: CreateConnection = (options, done) => (options as Dialing).dial(options, done);
  return Object.assign(new Agent({ keepAlive: true, timeout: IDLE }), { createConnection });
}
