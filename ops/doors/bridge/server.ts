/**
 * The bridge's HTTP server: it checks a request as the broker would, and hands it to A2A or MCP.
 *
 * It keeps nothing between requests, and has no token. The broker tells it who each caller is.
 */
import { once, setMaxListeners } from 'node:events';
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http';
import { type AddressInfo, isIPv6, type Socket } from 'node:net';
import { isLoopback } from '../../../lib/config/loopback.js';
import { describe, FlowbusError } from '../../../lib/errors.js';
import { OTHER_USER, userOf } from '../../../lib/security/local-user.js';
import { capabilityProblem } from '../../../lib/topics/topic.js';
import { answerEmpty, answerJson, type HttpCall } from '../../../shards/serving/connections/http/answer.js';
import { Gate } from '../../../shards/serving/connections/http/gate.js';
import { MAX_HEADER_BYTES } from '../../../shards/serving/connections/http/header-limit.js';
import { fromPath } from '../../../shards/serving/connections/http/query.js';
import type { Whoami } from '../../../shards/serving/connections/http/whoami.js';
import { CommandError, Exit } from '../../cli/exit.js';
import { HttpClient } from '../../cli/http-client.js';
import type { ClientOptions } from '../../cli/options.js';
import { TASKS } from '../../cli/task-events.js';
import { explained } from '../explain.js';
import { serveCard, serveRpc } from './a2a.js';
import { unknownCapability } from './a2a-card.js';
import { A2A_WRONG_TYPE, Bodies } from './bodies.js';
import { Caller } from './caller.js';
import { serveMcp } from './mcp.js';
import { refusalOf } from './refusal.js';

export interface BridgeOptions extends ClientOptions {
  readonly host: string;
  readonly port: number;
  /** It ends with no slash. */
  readonly publicUrl?: string;
  readonly allowedOrigins?: readonly string[];
  /** The OpenID providers at which clients of MCP log in. */
  readonly issuer?: readonly string[];
  readonly maxBody: number;
}

const MAX_CONNECTIONS = 4096;
/** A client that takes no byte of its answer for this long is cut off (ms). */
const STALL = 30_000;
/** A capability may have slashes. A client that has dropped the name asks for /a2a/.well-known/, which is none. */
const ROUTE = /^\/(?:mcp\/?|a2a\/(?!\.well-known\/)(.+?)(?:\/|(\/\.well-known\/agent-card\.json))?)$/;
/** RFC 9728 tells a client of `/mcp` to look here for its provider. */
const LOGIN_PATH = '/.well-known/oauth-protected-resource/mcp';
const PATHS = 'The bridge serves /a2a/<capability>/, its .well-known/agent-card.json, and /mcp.';

function isUnauthorised(error: unknown): boolean {
  return error instanceof FlowbusError && error.code === 'UNAUTHORIZED';
}

/** Resolves when the bridge listens. Rejects if the broker is away, or if the bridge would open it to the world. */
export async function startBridge(options: BridgeOptions): Promise<{ url: string; server: Server }> {
  const { host, port } = options;
  if (options.encryptionKeyFile !== undefined)
    throw new FlowbusError(
      'BAD_OPTION',
      'flowbus bridge cannot encrypt: start it without --encryption-key-file',
    );
  const broker = new HttpClient({ ...options, token: undefined });
  const secured = await broker.ask('GET', TASKS, new URLSearchParams({ limit: '1' })).then(
    () => false,
    (error: unknown) => isUnauthorised(error) || Promise.reject(explained(error)),
  );
  if (!secured && !isLoopback(host)) {
    const what = `--host ${host} would let anybody submit tasks, because the broker requires no tokens`;
    throw new CommandError(
      Exit.usage,
      'BAD_OPTION',
      what,
      'Leave --host out, or let the broker require tokens.',
    );
  }
  const bridge = new Bridge(broker, options, secured);
  // Without keep-alive probes, a caller that has vanished would wait as long as its task.
  const server = createServer(
    { keepAlive: true, keepAliveInitialDelay: STALL, maxHeaderSize: MAX_HEADER_BYTES },
    (req, res) => bridge.serve(req, res),
  );
  server.maxConnections = MAX_CONNECTIONS;
  await once(server.listen(port, host), 'listening').catch((error) => {
    const remedy = 'Choose another --port or --host. --port 0 takes a free port.';
    throw new CommandError(Exit.failed, error.code, `the bridge cannot listen: ${describe(error)}`, remedy);
  });
  return {
    url: `http://${isIPv6(host) ? `[${host}]` : host}:${(server.address() as AddressInfo).port}`,
    server,
  };
}

class Bridge {
  readonly #broker: HttpClient;
  readonly #publicUrl: string | undefined;
  /** The broker required tokens when the bridge started. Only then may it face the world. */
  readonly #secured: boolean;
  readonly #issuers: readonly string[] | undefined;
  readonly #gate: Gate;
  readonly #bodies: Bodies;
  readonly #users = new WeakMap<Socket, string>();

  constructor(broker: HttpClient, options: BridgeOptions, secured: boolean) {
    const { host, publicUrl, allowedOrigins = [], maxBody } = options;
    const own = publicUrl === undefined ? [] : [new URL(publicUrl).origin];
    this.#broker = broker;
    this.#publicUrl = publicUrl;
    this.#issuers = options.issuer;
    this.#secured = secured;
    this.#gate = new Gate({ host, allowedOrigins: [...allowedOrigins, ...own], secured });
    this.#bodies = new Bodies(maxBody);
  }

  serve(req: IncomingMessage, res: ServerResponse): void {
    const [path, search] = req.url!.split('?', 2);
    const call: HttpCall = { req, res, rest: path, query: new URLSearchParams(search), answered: () => {} };
    const left = new AbortController();
    // One call of a tool may wait for many tasks.
    setMaxListeners(0, left.signal);
    res.once('close', () => left.abort());
    res.setTimeout(STALL, () => {
      if (res.writableLength > 0 || !req.complete) res.destroy();
    });
    this.#route(call, left.signal).catch((error: unknown) => {
      const { status, headers, code, message } = refusalOf(error);
      if (status === 401 && this.#issuers !== undefined && path.startsWith('/mcp'))
        headers['WWW-Authenticate'] = `Bearer resource_metadata="${this.#baseOf(req)}${LOGIN_PATH}"`;
      if (res.headersSent) res.destroy();
      else answerJson(call, status, { code, message }, headers);
    });
  }

  async #route(call: HttpCall, signal: AbortSignal): Promise<void> {
    const { req } = call;
    const problem = this.#gate.problem(req.headers);
    if (problem !== null)
      throw new FlowbusError(
        problem,
        'The bridge refuses this Host or Origin. See its --public-url and --allowed-origins.',
      );
    if (call.rest === LOGIN_PATH && this.#issuers !== undefined) return this.#serveLogin(call);
    const [path, name, card] = ROUTE.exec(call.rest) ?? [];
    if (path === undefined) throw new FlowbusError('NOT_FOUND', PATHS);
    if (!admits(call, card === undefined ? 'POST' : 'GET')) return;
    if (name === undefined) {
      const caller = await this.#callerOf(req, signal);
      const request = await this.#bodies.read(call);
      return request && serveMcp(call, caller, request);
    }
    const capability = fromPath(name);
    if (capabilityProblem(capability) !== null) throw unknownCapability(capability);
    const url = `${this.#baseOf(req)}/a2a/${encodeURIComponent(capability)}/`;
    const a2a = { ...call, capability, url, signal };
    const caller = await this.#callerOf(req, signal).catch((error: unknown) => {
      if (card !== undefined && req.headers.authorization === undefined && isUnauthorised(error)) return null;
      throw error;
    });
    if (card !== undefined || caller === null) return serveCard(a2a, caller);
    const request = await this.#bodies.read(call, A2A_WRONG_TYPE);
    return request && serveRpc(a2a, caller, request);
  }

  #serveLogin(call: HttpCall): void {
    if (!admits(call, 'GET')) return;
    answerJson(call, 200, {
      resource: `${this.#baseOf(call.req)}/mcp`,
      authorization_servers: this.#issuers,
      bearer_methods_supported: ['header'],
    });
  }

  #baseOf(req: IncomingMessage): string {
    return this.#publicUrl ?? `http://${req.headers.host}`;
  }

  async #callerOf(req: IncomingMessage, signal: AbortSignal): Promise<Caller> {
    const client = this.#broker.withToken(
      /^Bearer +(\S+)$/i.exec(req.headers.authorization ?? '')?.[1],
      signal,
    );
    const who = await client.ask<Whoami>('GET', '/v1/whoami');
    if (this.#secured && !who.needsToken)
      throw new FlowbusError(
        'FORBIDDEN',
        'The broker has stopped requiring tokens, so the bridge serves nobody. Let the broker require them again, or restart the bridge.',
      );
    // The broker sees only the bridge's user.
    if (who.ownUserOnly && this.#users.getOrInsertComputed(req.socket, userOf) !== 'own')
      throw new FlowbusError('FORBIDDEN', OTHER_USER);
    return new Caller(client, who, signal);
  }
}

/** Whether the request has the `method` of its path. Answers the preflight of a page that the gate has let in. */
function admits(call: HttpCall, method: string): boolean {
  const { req, res } = call;
  if (req.headers.origin !== undefined) {
    res.setHeader('Access-Control-Allow-Origin', req.headers.origin);
    res.setHeader('Access-Control-Expose-Headers', 'Retry-After, WWW-Authenticate');
  }
  if (req.method === method) return true;
  res.setHeader('Allow', method);
  if (req.method !== 'OPTIONS') throw new FlowbusError('METHOD_NOT_ALLOWED', `Use ${method} here. ${PATHS}`);
  answerEmpty(call, { 'Access-Control-Allow-Headers': req.headers['access-control-request-headers'] ?? '' });
  return false;
}
