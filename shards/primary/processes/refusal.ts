/** The HTTP responses to connections that never reach the HTTP server of a shard. */
import { STATUS_CODES } from 'node:http';
import type { Socket } from 'node:net';
import { ERRORS, type ErrorCode } from '../../../lib/errors.js';
import { handleOf } from '../../base/runtime/socket-handle.js';
import { comeBackHeaders, EVENT_STREAM, RETRY_FIELD } from '../../serving/connections/http/event-writer.js';
import { MAX_HEADER_BYTES } from '../../serving/connections/http/header-limit.js';

/** A refused connection is still read for this long (ms), and up to this many bytes. */
const LINGER = 1000;
const LINGER_BYTES = 256 * 1024;
/** Connections that may linger at a time. Further ones are closed at once. */
const MAX_LINGERING = 1024;
/** The `Retry-After` header of a 429 or 503 response (seconds). */
const RETRY_AFTER = 1;

const END_OF_HEADERS = /\n\r?\n/;
const ACCEPTS_EVENTS = new RegExp(`^accept:.*${EVENT_STREAM}`, 'im');

function response(status: number, headers: Readonly<Record<string, string | number>>, body: string): string {
  const all = { ...headers, 'Content-Length': Buffer.byteLength(body), Connection: 'close' };
  const lines = Object.entries(all).map(([name, value]) => `${name}: ${value}\r\n`);
  return `HTTP/1.1 ${status} ${STATUS_CODES[status]}\r\n${lines.join('')}\r\n${body}`;
}

function answerTo(request: string, code: ErrorCode, message: string): string {
  const status = ERRORS[code].httpStatus ?? 500;
  const isTemporary = status === 429 || status === 503;
  // The primary does not check origins. That is safe, because the response only tells a page to retry.
  if (isTemporary && ACCEPTS_EVENTS.test(request))
    return response(200, { ...comeBackHeaders(code), 'Access-Control-Allow-Origin': '*' }, RETRY_FIELD);
  const headers = {
    'Content-Type': 'application/json',
    ...(isTemporary && { 'Retry-After': RETRY_AFTER }),
  };
  return response(status, headers, `${JSON.stringify({ code, message })}\n`);
}

/** The response to a request for an event stream depends on its headers, which may not have arrived yet. */
function awaitsHeaders(request: string): boolean {
  return (
    /^\s*GET \/v1\/(subscribe|tasks\/\S+\/events)\b/.test(request) &&
    !END_OF_HEADERS.test(request) &&
    request.length < MAX_HEADER_BYTES
  );
}

export class Refusals {
  #lingering = 0;

  /**
   * Responds with the HTTP status of `code` and the JSON body { code, message }, then closes the connection.
   * `head` holds the bytes read so far, or is null if nothing was read.
   */
  refuse(socket: Socket, code: ErrorCode, message: string, head: Uint8Array | null): void {
    if (socket.destroyed) return;
    let request = Buffer.from(head ?? []).toString('latin1');
    const answer = (): void => {
      if (socket.writable) socket.end(answerTo(request, code, message));
    };
    const leave = (): void => {
      answer();
      socket.destroySoon();
    };
    if (this.#lingering >= MAX_LINGERING) {
      leave();
      return;
    }
    if (head !== null && !awaitsHeaders(request)) answer();
    // Closing with unread bytes makes the kernel send a reset, which can overtake the response. So keep
    // reading for a while.
    this.#lingering++;
    let left = LINGER_BYTES;
    const timer = setTimeout(leave, LINGER);
    socket.on('data', (chunk: Buffer) => {
      left -= chunk.length;
      if (left < 0) socket.destroy();
      if (!socket.writable) return;
      request += chunk.toString('latin1');
      if (!awaitsHeaders(request)) answer();
    });
    socket.once('end', leave);
    // The acceptor may have stopped the socket for its handover.
    handleOf(socket)?.readStart?.();
    socket.resume();
    socket.once('close', () => {
      clearTimeout(timer);
      this.#lingering--;
    });
  }
}
