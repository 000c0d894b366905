/**
 * Serves the HTTP API of a shard: finds a request's row in routes.ts, checks access, and calls the handler.
 */

import type { IncomingMessage, ServerResponse } from 'node:http';
import { FlowbusError } from '../../../../lib/errors.js';
import { AdminRights } from '../../../../lib/security/admin-rights.js';
import { type Identity, withoutToken } from '../../../../lib/security/identity.js';
import { C } from '../../../base/telemetry/counters.js';
import { type AddedRoute, rowOf } from './added-routes.js';
import { answerEmpty, answerError, answerJson, type HttpCall, TOKEN_HEADER } from './answer.js';
import type { HttpApi } from './api.js';
import { isOtherPage } from './gate.js';
import { PUBLISH_PARAMETERS } from './publish.js';
import { ACCESS_TOKEN, checkEncoding, QueryString } from './query.js';
import { REQUEST_PARAMETERS } from './request.js';
import { type HttpRoute, ROUTES } from './routes.js';
import { SCHEDULE_PARAMETERS } from './schedules.js';
import { TASK_PARAMETERS } from './task-query.js';

const CORS_HEADERS = [
  'Authorization',
  'Content-Encoding',
  'Content-Type',
  'Last-Event-ID',
  ...[
    ...new Set([...PUBLISH_PARAMETERS, ...TASK_PARAMETERS, ...SCHEDULE_PARAMETERS, ...REQUEST_PARAMETERS]),
  ].map((name) => `flowbus-${name}`),
  TOKEN_HEADER,
  'traceparent',
].join(', ');
/** Seconds for which a browser may cache the answer to a preflight request. */
const CORS_MAX_AGE = 600;

/** Every response under a link has these, errors included. Its page replaces the policy. */
const LINK_HEADERS = new Map([
  ['Access-Control-Allow-Origin', '*'],
  ['Cache-Control', 'no-store'],
  ['Referrer-Policy', 'no-referrer'],
  ['X-Frame-Options', 'DENY'],
  ['Content-Security-Policy', "default-src 'none'; frame-ancestors 'none'"],
]);

const REQUEST_TIMEOUT = 408;
const INTERNAL_ERROR = 500;

export interface HttpRouterOptions {
  /** Logs a thrown value that is not a FlowbusError. The client gets status 500 and no details. */
  onFailure: (error: unknown) => void;
  /** They serve only paths that no row of ROUTES matches. */
  routes?: readonly AddedRoute[];
}

export class HttpRouter {
  readonly #api: HttpApi;
  readonly #routes: readonly HttpRoute[];
  readonly #onFailure: (error: unknown) => void;

  constructor(api: HttpApi, options: HttpRouterOptions) {
    this.#api = api;
    this.#routes = [...ROUTES, ...(options.routes ?? []).map(rowOf)];
    this.#onFailure = options.onFailure;
  }

  /** Answers one request. Never throws. */
  serve(req: IncomingMessage, res: ServerResponse): void {
    const url = req.url ?? '/';
    const mark = url.indexOf('?');
    const search = mark < 0 ? '' : url.slice(mark + 1);
    const { route, rest } = findRoute(this.#routes, mark < 0 ? url : url.slice(0, mark));
    const query = new QueryString(search);
    const call: HttpCall = { req, res, rest, query, answered: (status) => this.#count(status) };
    this.#dispatch(call, route, search)
      .catch((error: unknown) => {
        const code = error instanceof FlowbusError ? error.code : 'INTERNAL';
        if (route?.publishes && req.method === 'POST') this.#api.context.exchange.countRefusal(code);
        this.#api.context.exchange.countError(code);
        this.#fail(call, error);
      })
      // Reporting the error has failed too.
      .catch(() => res.destroy());
  }

  async #dispatch(call: HttpCall, route: HttpRoute | null, search: string): Promise<void> {
    const { req } = call;
    const problem = this.#api.context.gate.problem(req.headers, route?.needs === 'nothing');
    if (route?.isLink) call.res.setHeaders(LINK_HEADERS);
    else if (problem !== null) throw new FlowbusError(problem);
    if (route === null) throw new FlowbusError('NOT_FOUND');
    if (route.cors && req.headers.origin !== undefined) {
      if (!route.isLink) allowOrigin(call, req.headers.origin);
      if (req.method === 'OPTIONS' && req.headers['access-control-request-method'] !== undefined) {
        answerPreflight(call, route);
        return;
      }
    }
    // A browser sends a simple POST without asking first, so missing CORS headers would hide only the answer.
    if (!route.cors && req.method === 'POST' && isOtherPage(req.headers))
      throw new FlowbusError('FORBIDDEN_ORIGIN', 'No web page may call this route. Use the command line.');
    const handler = handlerOf(route, req.method);
    if (handler === undefined) {
      this.#api.context.exchange.countError('METHOD_NOT_ALLOWED');
      answerError(call, new FlowbusError('METHOD_NOT_ALLOWED'), { headers: { Allow: methodsOf(route) } });
      return;
    }
    checkEncoding(search);
    const { guard } = this.#api.context;
    const token = route.needs === 'nothing' ? null : tokenOf(call, route);
    const identity = route.needs === 'nothing' ? withoutToken(null) : await this.#identify(token);
    const rights = guard.rightsOf(identity);
    const admin = new AdminRights(rights);
    const refusal = refusalOf(route, req.method, admin);
    if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
    const value = await handler({ ...call, rights, admin, token }, this.#api);
    if (value !== undefined) answerJson(call, 200, value);
  }

  async #identify(token: string | null): Promise<Identity> {
    const { authorise, guard } = this.#api.context;
    if (guard.awaitedFile !== null) await guard.awaitedFile;
    return authorise === null ? withoutToken(null) : authorise(token, null);
  }

  #fail(call: HttpCall, error: unknown): void {
    if (!(error instanceof FlowbusError)) {
      this.#onFailure(error);
      const message = 'The broker failed to answer. Its log says why.';
      answerJson(call, INTERNAL_ERROR, { code: 'INTERNAL', message });
    } else if (error.code === 'TIMEOUT' && !call.req.complete) {
      // The client was too slow, not the broker. The rest of its body is not worth waiting for.
      answerError(call, error, { status: REQUEST_TIMEOUT, close: true });
    } else {
      this.#api.context.guard.refusals.note(error.code, error.message);
      answerError(call, error);
    }
  }

  #count(status: number): void {
    const { counters } = this.#api.context.exchange;
    counters[status < 400 ? C.httpSuccesses : status < 500 ? C.httpRefusals : C.httpFailures]++;
  }
}

function findRoute(routes: readonly HttpRoute[], path: string): { route: HttpRoute | null; rest: string } {
  for (const route of routes) {
    const at = route.path.search(/[:*]/);
    if (at < 0) {
      if (path === route.path) return { route, rest: '' };
    } else if (path.startsWith(route.path.slice(0, at))) {
      const suffix = route.path.slice(at).replace(/^[^/]*/, '');
      const rest = path.slice(at, path.length - suffix.length);
      if (path.endsWith(suffix) && (rest !== '' || route.path[at] === '*')) return { route, rest };
    }
  }
  return { route: null, rest: '' };
}

function handlerOf(route: HttpRoute, method: string | undefined): HttpRoute['GET'] {
  if (method === 'POST' || method === 'DELETE') return route[method];
  const reads =
    method === 'GET' ||
    method === 'HEAD' ||
    (method === 'OPTIONS' && route.needs === 'nothing' && !route.isLink);
  return reads ? route.GET : undefined;
}

/** Why the client lacks the admin right that a route needs, or null. */
function refusalOf({ needs }: HttpRoute, method: string | undefined, admin: AdminRights): string | null {
  if (needs === 'nothing' || needs === 'token') return null;
  const action = method === 'GET' || method === 'HEAD' ? 'read' : 'change';
  return admin.refusal(needs === 'admin' ? 'cluster' : 'topics', action);
}

/** The methods of a route, as the `Allow` header lists them. */
function methodsOf(route: HttpRoute): string {
  return ['GET', 'HEAD', 'POST', 'DELETE', 'OPTIONS'].filter((method) => handlerOf(route, method)).join(', ');
}

/** The token of a request, or null. Throws BAD_OPTION if it has more than one. */
function tokenOf({ req, query }: HttpCall, route: HttpRoute): string | null {
  const [scheme, bearer] = (req.headers.authorization ?? '').split(' ');
  // Other routes take no token from the URL, because URLs end up in logs.
  const tokens = route.tokenInQuery ? query.getAll(ACCESS_TOKEN) : [];
  const own = req.headers[TOKEN_HEADER];
  // Beside this header, `Authorization` belongs to a proxy.
  if (own) tokens.push(String(own));
  else if (scheme.toLowerCase() === 'bearer' && bearer !== undefined) tokens.push(bearer);
  if (tokens.length > 1)
    throw new FlowbusError('BAD_OPTION', `Give the token only once, as ${ACCESS_TOKEN} or in a header.`);
  return tokens[0] ?? null;
}

/** Lets a web page read the answer (CORS). The gate has approved the origin. Cookies are never allowed. */
function allowOrigin({ res }: HttpCall, origin: string): void {
  res.setHeader('Access-Control-Allow-Origin', origin);
  res.setHeader('Access-Control-Expose-Headers', 'Retry-After');
  res.setHeader('Vary', 'Origin');
}

function answerPreflight(call: HttpCall, route: HttpRoute): void {
  answerEmpty(call, {
    'Access-Control-Allow-Methods': methodsOf(route),
    'Access-Control-Allow-Headers': CORS_HEADERS,
    'Access-Control-Max-Age': CORS_MAX_AGE,
  });
}
