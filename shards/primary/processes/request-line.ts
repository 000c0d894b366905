/**
 * Reads a new connection up to the end of its request line, whose query has the agentId that selects the
 * shard. The shard receives all these bytes unchanged.
 */

/** The longest request line, including any line ends before it (bytes). An event stream has its token there. */
export const MAX_REQUEST_LINE = 28 * 1024;

/** An agentId has 1 to 64 bytes. Placement ignores a longer one, and the shard refuses it at hello. */
const MAX_AGENT_ID = 64;

const MONITORING_REQUEST =
  /^(?:GET|HEAD|OPTIONS) \/(?:healthz|readyz|metrics|v1\/(?:agents|cluster|dead-letters|findings|mailboxes))[/? ]/;

const CR = 0x0d;
const LF = 0x0a;
const FIRST_CAPACITY = 512;

/** `more`: the line is incomplete. `line`: it is complete. `too-large`: it exceeds the limit. */
export type RequestLineProgress = 'more' | 'line' | 'too-large';

export class RequestLine {
  #bytes: Buffer;
  #length = 0;
  /** The index of the line's first byte, or −1 while only line ends have come. HTTP allows those. */
  #lineStart = -1;
  #lineEnd = -1;

  constructor() {
    this.#bytes = Buffer.alloc(0);
  }

  /** Adds the next bytes of the connection. Keeps all of them, including those after the line. */
  push(chunk: Buffer): RequestLineProgress {
    const scanFrom = this.#length;
    this.#append(chunk);
    let at = scanFrom;
    const limit = Math.min(this.#length, MAX_REQUEST_LINE);
    if (this.#lineStart < 0) {
      while (at < limit && (this.#bytes[at] === CR || this.#bytes[at] === LF)) at++;
      if (at < limit) this.#lineStart = at;
    }
    if (this.#lineStart >= 0) {
      const end = this.#bytes.subarray(0, limit).indexOf(LF, at);
      if (end >= 0) {
        this.#lineEnd = end;
        return 'line';
      }
    }
    return this.#length >= MAX_REQUEST_LINE ? 'too-large' : 'more';
  }

  /** All bytes received so far. */
  get head(): Buffer {
    return this.#bytes.subarray(0, this.#length);
  }

  /** The request line without its line end. Empty until the line is complete. */
  get requestLine(): string {
    if (this.#lineEnd < 0) return '';
    const end = this.#bytes[this.#lineEnd - 1] === CR ? this.#lineEnd - 1 : this.#lineEnd;
    return this.#bytes.toString('latin1', this.#lineStart, end);
  }

  /**
   * A typical request arrives in one chunk and is not copied. Further chunks are joined in one buffer. With a
   * list of chunks, a client that sends single bytes could occupy a hundred times what it sent.
   */
  #append(chunk: Buffer): void {
    if (this.#length === 0) {
      this.#bytes = chunk;
      this.#length = chunk.length;
      return;
    }
    const length = this.#length + chunk.length;
    if (length > this.#bytes.length) {
      let capacity = Math.max(FIRST_CAPACITY, this.#bytes.length);
      while (capacity < length) capacity *= 2;
      const grown = Buffer.allocUnsafeSlow(capacity);
      this.#bytes.copy(grown, 0, 0, this.#length);
      this.#bytes = grown;
    }
    chunk.copy(this.#bytes, this.#length);
    this.#length = length;
  }
}

/** Whether the request is a health check, or asks for metrics or a list. A full node still answers those. */
export function isMonitoring(requestLine: string): boolean {
  return MONITORING_REQUEST.test(requestLine);
}

/**
 * Returns the decoded `agentId` from the query of a request line, or null if it is missing, empty or too
 * long. Never throws.
 */
export function agentIdOf(requestLine: string): string | null {
  const targetStart = requestLine.indexOf(' ') + 1;
  const targetEnd = requestLine.indexOf(' ', targetStart);
  const target = requestLine.slice(targetStart, targetEnd < 0 ? undefined : targetEnd);
  const query = target.indexOf('?');
  if (query < 0) return null;
  const agentId = new URLSearchParams(target.slice(query + 1)).get('agentId');
  if (agentId === null || agentId === '' || Buffer.byteLength(agentId) > MAX_AGENT_ID) return null;
  return agentId;
}
