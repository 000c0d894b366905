/** Reads a response to its end even if the caller does not, and passes it on. Otherwise a call might never end. */
import { onAbort, unlessAborted } from '../../aborting.js';
import { type AnswerParser, MAX_ANSWER } from './answer-parser.js';

export class Relay {
  /** The caller's copy. */
  readonly response: Response;
  /** The caller has cancelled the body. */
  isCancelled = false;
  readonly #source: ReadableStreamDefaultReader<Uint8Array>;
  readonly #signal: AbortSignal;
  readonly #held: Uint8Array[] = [];
  #out!: ReadableStreamDefaultController<Uint8Array>;
  #onRoom: (() => void) | undefined;
  #onEnd: (() => void) | undefined;

  constructor(source: Response, stop: AbortController) {
    this.#source = source.body!.getReader();
    this.#signal = stop.signal;
    const ended = new Promise<void>((resolve) => (this.#onEnd = resolve));
    const body = new ReadableStream<Uint8Array>(
      {
        start: (out) => {
          this.#out = out;
        },
        pull: () => this.#onRoom?.(),
        cancel: (reason) => {
          this.isCancelled = true;
          stop.abort(reason);
          return ended;
        },
      },
      { highWaterMark: MAX_ANSWER, size: ({ length }) => length },
    );
    this.response = Object.defineProperties(new Response(body, source), {
      url: { value: source.url },
      redirected: { value: source.redirected },
    });
    // A custom `fetch` may ignore its signal.
    onAbort(stop.signal, () => void this.#source.cancel().catch(() => undefined));
  }

  /**
   * With `keeps`, resolves with the chunks, or with null if they are too large. Tool calls and the end of the answer
   * are held until `close`, so that the handler cannot act on an answer before it is stored.
   */
  async read(parser: AnswerParser | null, keeps: boolean): Promise<Uint8Array[] | null> {
    let kept: Uint8Array[] | null = keeps ? [] : null;
    for (let size = 0; ; ) {
      const { value } = await this.#source.read();
      this.#signal.throwIfAborted();
      if (value === undefined) return kept;
      parser?.push(value);
      size += value.length;
      if (size > MAX_ANSWER) kept = null;
      kept?.push(value);
      const mustWait = parser && (!parser.isStream || parser.hasEnded || (keeps && parser.hasToolCall));
      this.#held.push(value);
      if (!mustWait || size > MAX_ANSWER) this.#flush();
      if (this.#out.desiredSize! <= 0)
        await unlessAborted(new Promise<void>((resolve) => (this.#onRoom = resolve)), this.#signal);
    }
  }

  close(): void {
    this.#onEnd!();
    if (this.isCancelled) return;
    this.#flush();
    this.#out.close();
  }

  fail(error: unknown): void {
    this.#onEnd!();
    this.#out.error(error);
  }

  #flush(): void {
    for (const chunk of this.#held.splice(0)) this.#out.enqueue(chunk);
  }
}
