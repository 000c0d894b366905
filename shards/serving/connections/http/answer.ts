/** Sends HTTP responses. They are never cached, and no TCP reset overtakes them. */
import type { IncomingMessage, OutgoingHttpHeaders, ServerResponse } from 'node:http';
import { ERRORS, type ErrorCode, type FlowbusError } from '../../../../lib/errors.js';
import type { AdminRights } from '../../../../lib/security/admin-rights.js';
import type { Rights } from '../../../../lib/security/rights.js';
import { writeJson } from '../../../../lib/wire/json-text.js';
import { textOrHex } from '../../../../lib/wire/text.js';
import { RateLimited } from '../../security/limiter.js';

/** Seconds in `Retry-After`, for errors that are worth another attempt. */
const RETRY_AFTER = 1;
/** An unread body of up to this many bytes is worth reading to keep the connection. */
const WORTH_READING = 64 * 1024;
/** Milliseconds for which a connection is still read before it is closed. */
const LINGER = 1000;

const NO_CONTENT = 204;
const BAD_REQUEST = 400;
const UNAUTHORIZED = 401;
const FORBIDDEN = 403;
const TOO_MANY_REQUESTS = 429;
const UNAVAILABLE = 503;

/** Carries the token past a proxy that needs `Authorization` for its own password. */
export const TOKEN_HEADER = 'flowbus-token';

/** One request and its response. */
export interface HttpCall {
  readonly req: IncomingMessage;
  readonly res: ServerResponse;
  /** The part of the path that the route's `:name` or `*` matched, still percent-encoded. */
  readonly rest: string;
  readonly query: URLSearchParams;
  /** Counts the response. Call it once, when the status is sent. */
  readonly answered: (status: number) => void;
}

/** A request whose token has been checked. */
export interface AuthorisedCall extends HttpCall {
  readonly rights: Rights;
}

export interface RouteCall extends AuthorisedCall {
  readonly admin: AdminRights;
  readonly token: string | null;
}

/** Whether the unread body is too large, or of unknown size, to be read just to keep the connection. */
function hasLongRest(req: IncomingMessage): boolean {
  if (req.complete) return false;
  if (req.headers['transfer-encoding'] !== undefined) return true;
  return Number(req.headers['content-length'] ?? 0) > WORTH_READING;
}

/**
 * Sends a complete response. It closes the connection if `close` is set or a long body is still unread.
 * Does nothing if a response has begun or the client has left.
 */
export function answer(
  call: HttpCall,
  status: number,
  contentType: string,
  body: string | Uint8Array,
  headers: OutgoingHttpHeaders = {},
  close = false,
): void {
  const { req, res } = call;
  if (res.headersSent || res.destroyed) return;
  const closing = close || hasLongRest(req);
  if (closing) res.setHeader('Connection', 'close');
  res.writeHead(status, {
    'Content-Type': contentType,
    'Content-Length': Buffer.byteLength(body),
    'Cache-Control': 'no-store',
    'X-Content-Type-Options': 'nosniff',
    ...headers,
  });
  call.answered(status);
  if (!closing) {
    res.end(body);
    return;
  }
  // Closing with unread bytes makes the kernel send a reset, which can overtake the response. So keep reading.
  res.write(body);
  const timer = setTimeout(() => res.end(), LINGER);
  req.once('end', () => res.end());
  res.once('close', () => clearTimeout(timer));
  req.resume();
}

export function answerJson(
  call: HttpCall,
  status: number,
  value: object,
  headers?: OutgoingHttpHeaders,
): void {
  answer(call, status, 'application/json', `${writeJson(value)}\n`, headers);
}

export function answerEmpty({ res, answered }: HttpCall, headers: OutgoingHttpHeaders): void {
  res.writeHead(NO_CONTENT, headers);
  answered(NO_CONTENT);
  res.end();
}

export function statusOf(code: ErrorCode): number {
  return ERRORS[code].httpStatus ?? BAD_REQUEST;
}

interface ErrorAnswer {
  /** Default: the status of the error's code. */
  status?: number;
  headers?: OutgoingHttpHeaders;
  /** Also close the connection. */
  close?: boolean;
}

/** Sends `{ code, message }` with the status of the code. */
export function answerError(
  call: HttpCall,
  error: FlowbusError,
  { status = statusOf(error.code), headers = {}, close = false }: ErrorAnswer = {},
): void {
  const added = { ...headers };
  if (status === UNAVAILABLE || status === TOO_MANY_REQUESTS)
    added['Retry-After'] = error instanceof RateLimited ? error.retryAfter : RETRY_AFTER;
  if (error.code === 'BAD_CONTENT_ENCODING') added['Accept-Encoding'] = 'gzip, deflate';
  if (status === UNAUTHORIZED) added['WWW-Authenticate'] = 'Bearer';
  const { code, message, messageId, details } = error;
  const id = messageId && textOrHex(messageId);
  const body = `${JSON.stringify({ code, message, id, details })}\n`;
  // At a 401, a browser forgets the proxy's password and asks for it again.
  const sparesPassword = status === UNAUTHORIZED && TOKEN_HEADER in call.req.headers;
  answer(call, sparesPassword ? FORBIDDEN : status, 'application/json', body, added, close);
}
