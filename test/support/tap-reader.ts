/** Reads `GET /v1/tap` as a page does, and keeps all that it shows. */

import assert from 'node:assert/strict';
import type { FlowbusError } from '../../lib/errors.js';
import type { TappedMessage, TapSample } from '../../lib/telemetry/tap.js';
import { readTap } from '../../ops/dashboard/page/read-tap.js';
import { fetchStream } from './fetch-stream.js';
import { until } from './until.js';

/** A shard that stalls for 1.5 s loses its sample, so the counts of the tap are too low. */
export class LostSample extends Error {}

export class TapReader {
  readonly samples: TapSample[] = [];
  /** Resolves when the stream has ended, with the code of the error or null. */
  readonly ended: Promise<string | null>;
  readonly #abort: AbortController;

  private constructor(body: ReadableStream<Uint8Array>, abort: AbortController) {
    this.#abort = abort;
    this.ended = this.#read(body).then(
      () => null,
      (error: FlowbusError) => error.code ?? error.message,
    );
  }

  /** Resolves with the first sample. `url` is the broker's WebSocket URL. */
  static async open(url: string, token: string, query = ''): Promise<TapReader> {
    const abort = new AbortController();
    const response = await fetchStream(`${url.replace('ws', 'http')}/v1/tap?${query}`, {
      headers: { Authorization: `Bearer ${token}` },
      signal: abort.signal,
    });
    if (response.status !== 200) assert.fail(await response.text());
    const tap = new TapReader(response.body!, abort);
    await until('the first sample', () => tap.samples.length > 0);
    return tap;
  }

  get messages(): TappedMessage[] {
    return this.samples.flatMap(({ messages }) => messages);
  }

  get leftOut(): number {
    return this.samples.reduce((sum, { leftOut }) => sum + leftOut, 0);
  }

  /**
   * Waits until the tap has shown or counted `count` messages, and no more than that. Throws `LostSample` if a shard
   * or node was missing that is not in `absent`.
   */
  async accountsFor(count: number, absent: readonly string[] = []): Promise<TappedMessage[]> {
    const total = (): number => this.messages.length + this.leftOut;
    const lost = () => this.samples.flatMap(({ missing }) => missing).filter((one) => !absent.includes(one));
    await until(
      () => `${count} messages, not ${total()}`,
      () => total() >= count || lost().length > 0,
    );
    if (lost().length > 0) throw new LostSample(`No sample came from ${lost()}.`);
    assert.equal(total(), count);
    return this.messages;
  }

  async close(): Promise<void> {
    this.#abort.abort();
    await this.ended;
  }

  async #read(body: ReadableStream<Uint8Array>): Promise<void> {
    for await (const sample of readTap(body)) this.samples.push(sample);
  }
}
