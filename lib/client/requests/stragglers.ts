/**
 * After a broker has restarted, its agents come back within seconds of each other. A request to a straggler would
 * fail at once, and its task would soon be a dead letter. So requests try again for that time.
 */
import { asFlowbusError } from '../checks.js';
import type { Message } from '../message.js';
import type { RequestOptions } from '../message-options.js';
import { encodePayload, type Payload } from '../payload.js';
import { copyOf, leftOf } from './deferred.js';

/** The default `maxDelay` between two attempts to reconnect, and a second for the attempt (ms). */
const BACK_WITHIN = 11_000;
/** The pause between two tries (ms). The last try gets at least as long for its reply. */
const PAUSE = 250;
/** About the memory of a request besides its payload (bytes). */
const OVERHEAD = 1024;

type Attempt = (payload: Payload, options: RequestOptions, timeout: number) => Promise<Message>;

export class Stragglers {
  /** How many requests may still be tried again. */
  requestCount: number;
  /** The memory of those requests. Beyond `maxBytes`, a new request gets only one try. */
  private bytes: number;
  private readonly maxBytes: number;
  private readonly isConnected: () => boolean;
  private expectedUntil: number;

  constructor(maxBytes: number, isConnected: () => boolean) {
    this.requestCount = 0;
    this.bytes = 0;
    this.maxBytes = maxBytes;
    this.isConnected = isConnected;
    this.expectedUntil = 0;
  }

  get areExpected(): boolean {
    return !this.isConnected() || performance.now() < this.expectedUntil;
  }

  /** This agent is back, but the broker has lost its session. Other agents may have lost theirs too. */
  expect(): void {
    this.expectedUntil = performance.now() + BACK_WITHIN;
  }

  /** Repeats a request that fails with UNKNOWN_AGENT. That is safe, because no handler has started it. */
  async retry(
    attempt: Attempt,
    payload: Payload,
    options: RequestOptions,
    timeout: number,
  ): Promise<Message> {
    if (this.bytes >= this.maxBytes) return attempt(payload, options, timeout);
    const body = encodePayload(payload);
    const ttl = options.ttl ?? timeout;
    const kept = copyOf({ ...options, ttl });
    const size = body.bytes.length + OVERHEAD;
    const began = performance.now();
    const hasTime = (ms: number): boolean => leftOf(Math.min(timeout, ttl), began) > ms;
    this.requestCount++;
    this.bytes += size;
    try {
      for (;;) {
        try {
          return await attempt(body, { ...kept, ttl: leftOf(ttl, began) }, leftOf(timeout, began));
        } catch (error) {
          if (asFlowbusError(error).code !== 'UNKNOWN_AGENT' || !this.areExpected || !hasTime(2 * PAUSE))
            throw error;
          await new Promise((resolve) => setTimeout(resolve, PAUSE));
          if (!hasTime(0)) throw error;
        }
      }
    } finally {
      this.requestCount--;
      this.bytes -= size;
    }
  }
}
