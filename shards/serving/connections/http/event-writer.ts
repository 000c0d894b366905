/** Writes server-sent events to an HTTP response, and bounds the bytes that wait there. */
import type { ServerResponse } from 'node:http';
import type { ErrorCode } from '../../../../lib/errors.js';
import type { HttpCall } from './answer.js';

/** With this many unsent bytes, a stream refuses further events. An agent's socket has the same limit. */
const MAX_UNSENT = 64 * 1024;
/** Milliseconds after which a browser reconnects. */
const RETRY = 1000;
/**
 * A stream that stays full for this many heartbeats is closed. At 15 s each, a reader needs about 1 KiB/s.
 */
const STALLED_BEATS = 4;

export const EVENT_STREAM = 'text/event-stream';
/**
 * Every stream begins with this field. A node that cannot serve a stream sends only this field, because any
 * status but 200 ends an EventSource for good.
 */
export const RETRY_FIELD: string = `retry: ${RETRY}\n\n`;

/** The headers of a stream that ends at once, for the reason `code`. */
export function comeBackHeaders(code: ErrorCode): Record<string, string> {
  return { 'Content-Type': EVENT_STREAM, 'Cache-Control': 'no-store', 'Flowbus-Error': code };
}

/** A `position` has only an id. The client sees no event, but resumes from that id. */
export type StreamEvent = 'message' | 'gap' | 'goaway' | 'warning' | 'position' | 'sample' | 'step' | 'link';

export class EventWriter {
  /** Called when there is room again after a refused write. It must not throw. */
  onDrain: (() => void) | null = null;
  /** Called once, when the reader has left or the stream has ended. It must not throw. */
  onClose: (() => void) | null = null;
  closed = false;
  readonly #res: ServerResponse;
  readonly #answered: (status: number) => void;
  #full = false;
  /** Heartbeats since the stream filled up or ended, without its bytes being sent. */
  #beatsStalled = 0;

  constructor({ res, answered }: HttpCall) {
    this.#res = res;
    this.#answered = answered;
    res.on('drain', () => this.#drained());
  }

  /** Sends the headers, which tell the client that it is subscribed. Writes are refused until then. */
  begin(): void {
    const res = this.#res;
    if (res.headersSent || this.closed) return;
    res.writeHead(200, {
      'Content-Type': `${EVENT_STREAM}; charset=utf-8`,
      'Cache-Control': 'no-store',
      'X-Content-Type-Options': 'nosniff',
      // Proxies of the nginx family would hold events back until a buffer is full.
      'X-Accel-Buffering': 'no',
    });
    this.#answered(200);
    res.write(RETRY_FIELD);
    this.#drained();
  }

  /**
   * Sends one event. Returns false if the stream is full or closed: the caller keeps the event or drops it.
   */
  write(jsonText: string, event: StreamEvent, id: string | null): boolean {
    if (this.closed) return false;
    const res = this.#res;
    if (!res.headersSent || res.writableLength >= MAX_UNSENT) {
      this.#full = true;
      return false;
    }
    const idLine = id === null ? '' : `id: ${id}\n`;
    res.write(event === 'position' ? `${idLine}\n` : `event: ${event}\n${idLine}data: ${jsonText}\n\n`);
    return true;
  }

  /** Ends the response after the events that were written. */
  end(): void {
    if (this.closed) return;
    this.begin();
    this.#res.end();
    this.close();
  }

  /** Refuses all further events, and leaves the response as it is. */
  close(): void {
    if (this.closed) return;
    this.closed = true;
    this.onDrain = null;
    this.onClose?.();
  }

  /**
   * Sends a heartbeat, so that a dead connection is noticed. A resumable stream sends its current `id`, because
   * the time in the id advances even when no message arrives.
   */
  beat(id: string | null): void {
    if (this.#full || this.closed) {
      if (++this.#beatsStalled >= STALLED_BEATS) this.#res.destroy();
    } else if (this.#res.headersSent) this.#res.write(id === null ? ':\n\n' : `id: ${id}\n\n`);
  }

  #drained(): void {
    if (!this.#full) return;
    this.#full = false;
    this.#beatsStalled = 0;
    this.onDrain?.();
  }
}
