/** Reads the JSON-RPC bodies of requests, within a bound for each and a bound for all together. */
import { formatSize } from '../../../lib/config/units.js';
import { FlowbusError } from '../../../lib/errors.js';
import { answerJson, type HttpCall } from '../../../shards/serving/connections/http/answer.js';
import { exceedsJsonLimits, JSON_LIMITS } from '../json-limits.js';

/** The open requests may together hold this many of the largest bodies. */
const LARGEST_AT_ONCE = 8;
/** The limit of connections bounds bodies up to this size, so large ones cannot shut them out. */
const SMALL = 64 * 1024;
const PARSE_ERROR = { code: -32700, message: 'The body must be a JSON-RPC request, which is a JSON object.' };
export const A2A_WRONG_TYPE = {
  code: -32005,
  message: 'The body must be JSON, with the content type application/json.',
};
const TOO_COMPLEX = { code: -32600, message: `${JSON_LIMITS} Send larger data as a file.` };

export class Bodies {
  readonly #most: number;
  /** The bytes of all requests that have not been answered yet. */
  #held = 0;

  constructor(most: number) {
    this.#most = most;
  }

  /**
   * Resolves with undefined if it has answered the request itself. Rejects with PAYLOAD_TOO_LARGE or OVERLOADED.
   * `wrongType` is the protocol's error for a body that neither is JSON nor claims to be.
   */
  async read(call: HttpCall, wrongType = PARSE_ERROR): Promise<Record<string, unknown> | undefined> {
    const { req, res } = call;
    const pieces: Buffer[] = [];
    let size = 0;
    if (res.destroyed) return undefined;
    res.once('close', () => (this.#held -= size));
    // The request must stay open for the answer to an error.
    for await (const piece of req.iterator({ destroyOnReturn: false })) {
      if (res.destroyed) return undefined;
      size += piece.length;
      this.#held += piece.length;
      if (size > this.#most)
        throw new FlowbusError(
          'PAYLOAD_TOO_LARGE',
          `The bridge's --max-body is ${formatSize(this.#most)}. Send a file by its URL.`,
        );
      if (size > SMALL && this.#held > LARGEST_AT_ONCE * this.#most)
        throw new FlowbusError('OVERLOADED', 'The bridge holds too many large requests. Try again soon.');
      pieces.push(piece);
    }
    const body = Buffer.concat(pieces);
    const isTooComplex = exceedsJsonLimits(body);
    try {
      const request = isTooComplex ? null : JSON.parse(new TextDecoder().decode(body));
      if (typeof request === 'object' && request !== null) return request;
    } catch {
      // The answer below says what is wrong.
    }
    const unreadable = /json/i.test(req.headers['content-type'] ?? 'json') ? PARSE_ERROR : wrongType;
    answerJson(call, 400, { jsonrpc: '2.0', id: null, error: isTooComplex ? TOO_COMPLEX : unreadable });
    return undefined;
  }
}
