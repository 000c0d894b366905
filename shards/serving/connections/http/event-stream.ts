/** Subscriptions over HTTP. Each event stream is a session whose frames become server-sent events. */
import { type ErrorCode, FlowbusError } from '../../../../lib/errors.js';
import { HTTP_SENDER, wildcardWarning } from '../../../../lib/topics/topic.js';
import { BatchReader, Found } from '../../../../lib/wire/batch.js';
import { FrameType } from '../../../../lib/wire/frame.js';
import { expiryWarning } from '../../../../lib/wire/json.js';
import { writeJson } from '../../../../lib/wire/json-text.js';
import type { Chunk } from '../../../base/queues/chunks.js';
import { readBlock, type TelemetryReader } from '../../../base/telemetry/block.js';
import { C } from '../../../base/telemetry/counters.js';
import type { Session } from '../../../live/routing/session.js';
import type { Sink } from '../../../live/routing/sink.js';
import { checkSubscribing } from '../commands.js';
import type { ConnectionContext } from '../context.js';
import { cycleBytesAfter, messageOf, pastMessageOf, pastOf, TEXT_CYCLE_BYTES } from '../json-message.js';
import type { AuthorisedCall } from './answer.js';
import { readEventId } from './event-id.js';
import { EventWriter, type StreamEvent } from './event-writer.js';
import type { StreamQuery, StreamStart } from './query.js';
import { STREAM, StreamReplay } from './stream-replay.js';

export interface StreamLimits {
  /**
   * Event streams for each shard; default 1,024. A shard may exceed it while the node as a whole does not.
   */
  maxStreams?: number;
  /** The number of shards of the node; default 1. */
  shards?: number;
  /** Milliseconds between two heartbeats of a stream; default 15,000. */
  heartbeat?: number;
}

/** The event streams of one shard. */
export class EventStreams {
  /** The streams that have a session. */
  readonly active = new Set<EventStream>();
  readonly #context: ConnectionContext;
  readonly #telemetry: TelemetryReader;
  readonly #limits: Required<StreamLimits>;
  /** Open responses. A response outlives its session until its last bytes are sent. */
  #responses = 0;
  /** Those of `hold`. */
  #held = 0;

  constructor(
    context: ConnectionContext,
    telemetry: TelemetryReader,
    { maxStreams = 1024, shards = 1, heartbeat = 15_000 }: StreamLimits,
  ) {
    this.#context = context;
    this.#telemetry = telemetry;
    this.#limits = { maxStreams, shards, heartbeat };
  }

  get isFull(): boolean {
    const { maxStreams, shards } = this.#limits;
    if (this.#responses < maxStreams) return false;
    let ofNode = 0;
    for (const region of this.#telemetry.blocks()) ofNode += readBlock(region)?.counters[C.streams] ?? 0;
    return Math.max(this.#responses, ofNode) >= maxStreams * shards;
  }

  /**
   * Turns the response into a stream, which lasts until either side ends it. Resolves when it is subscribed.
   * Rejects with BAD_OPTION, FORBIDDEN_TOPIC, HISTORY_UNAVAILABLE or LIMIT_REACHED. The caller sends the error.
   */
  async open(call: AuthorisedCall, query: StreamQuery): Promise<void> {
    this.#checkRoom();
    const { res, rights } = call;
    checkSubscribing(query.patterns, rights);
    this.#context.limiter.admit(rights, query.patterns, 'stream');
    const writer = new EventWriter(call);
    const stream = new EventStream(this.#context, writer, query);
    this.#context.guard.grant(stream.session, rights);
    this.active.add(stream);
    this.#updateGauge();
    writer.onClose = () => {
      this.active.delete(stream);
      this.#updateGauge();
      stream.endSession();
    };
    this.#responses++;
    // A timer for each stream spreads the writes over many cycles.
    const timer = setInterval(() => writer.beat(stream.position()), this.#limits.heartbeat).unref();
    res.once('close', () => {
      writer.close();
      clearInterval(timer);
      this.#responses--;
    });
    try {
      const { patterns, start } = query;
      await (start === null ? stream.subscribed(patterns) : stream.replay(patterns, start));
      // HTTP has no `everywhere`, and behind a balancer the client's next publish may reach any node.
      if (this.#context.cluster.exists) await this.#context.barrier.everywhere();
    } catch (error) {
      writer.close();
      if (res.headersSent) res.end();
      throw error;
    }
    writer.begin();
    this.#context.tokens.watch(stream.session);
  }

  /**
   * Treats a response that waits for something other than messages as a stream, until it closes. It counts
   * against the same limits, and `onEnd` hears when its token ends or the node stops. A `writer` gets heartbeats.
   * Throws LIMIT_REACHED or RATE_LIMITED.
   */
  hold({ res, rights }: AuthorisedCall, onEnd: (reason: FlowbusError) => void, writer?: EventWriter): void {
    const { limiter, sessions, guard, tokens, exchange } = this.#context;
    // The client has left already, so no event would free its place.
    if (res.destroyed) throw new FlowbusError('DISCONNECTED');
    this.#checkRoom();
    limiter.admit(rights, [], 'stream');
    const session = sessions.openListener(HTTP_SENDER, [], 'hold', idleSink(onEnd));
    guard.grant(session, rights);
    this.#responses++;
    this.#held++;
    this.#updateGauge();
    const timer = writer && setInterval(() => writer.beat(null), this.#limits.heartbeat).unref();
    res.once('close', () => {
      writer?.close();
      clearInterval(timer);
      this.#responses--;
      this.#held--;
      this.#updateGauge();
      exchange.tick();
      sessions.end(session, null, '');
    });
    tokens.watch(session);
  }

  #checkRoom(): void {
    if (this.isFull)
      throw new FlowbusError(
        'LIMIT_REACHED',
        'This node has reached its limit of event streams. Use a WebSocket, or another node.',
      );
  }

  #updateGauge(): void {
    this.#context.exchange.counters[C.streams] = this.active.size + this.#held;
  }
}

/** The connection of a session without patterns. Nothing is sent to it but its end. */
export function idleSink(onEnd: (reason: FlowbusError) => void): Sink {
  const ignore = (): void => {};
  return {
    ...{ send: ignore, credit: ignore, gap: ignore, pause: ignore, resume: ignore, probe: ignore },
    announces: false,
    unsent: 0,
    close: (code, message) => onEnd(new FlowbusError(code ?? 'DISCONNECTED', message)),
  };
}

interface HeldEvent {
  text: string;
  event: StreamEvent;
  id: string | null;
}

export class EventStream implements Sink {
  readonly announces = false;
  cycleBytes = TEXT_CYCLE_BYTES;
  readonly writer: EventWriter;
  readonly session: Session;
  readonly #context: ConnectionContext;
  readonly #reader = new BatchReader();
  /** Events that the writer refused: at most the messages of one chunk, plus gaps. */
  readonly #held: HeldEvent[] = [];
  /** Null for a stream of live messages only. Its event ids just count the messages. */
  #replay: StreamReplay | null = null;
  #messages = 0;

  /** Opens the session. Throws LIMIT_REACHED. */
  constructor(context: ConnectionContext, writer: EventWriter, { patterns, start, whenSlow }: StreamQuery) {
    this.#context = context;
    this.writer = writer;
    for (const pattern of patterns) {
      const warning = wildcardWarning(pattern);
      if (warning !== null) this.#write(JSON.stringify({ op: 'warning', ...warning }), 'warning', null);
    }
    // A replay subscribes the session by itself, once it has caught up.
    this.session = context.sessions.openListener(HTTP_SENDER, start === null ? patterns : [], whenSlow, this);
    writer.onDrain = () => this.#onDrain();
  }

  /** Resolves when every live shard knows the session's patterns, and starts sending their last values. */
  async subscribed(patterns: readonly string[]): Promise<void> {
    const { interest, exchange, retained, scheduler } = this.#context;
    await interest.settled();
    await scheduler.run(() => {
      if (!this.session.ended) retained.give(exchange, this.session, patterns);
    });
  }

  /** Begins in the history. Resolves when every live shard knows the patterns. */
  async replay(patterns: readonly string[], { last, age, after }: StreamStart): Promise<void> {
    const { exchange, replays } = this.#context;
    exchange.tick();
    const request = { patterns, stream: STREAM, last, age, cursor: null };
    if (after === null) {
      this.#replay = new StreamReplay(null, exchange.clock - (age ?? 0));
      return replays.begin(this.session, request, () => {});
    }
    const id = readEventId(after);
    if (id === null)
      throw new FlowbusError('BAD_OPTION', 'Last-Event-ID is not an id from a stream with replay or since.');
    // An id from another node, or from an earlier run of this one, says nothing about this history.
    const isOurs = replays.history.isNamed(id.cursor);
    this.#replay = new StreamReplay(isOurs ? id : null, 0);
    const since = isOurs ? Math.max(0, Math.ceil(exchange.clock - id.at)) : null;
    return replays.begin(this.session, { ...request, last: null, age: since, cursor: id.cursor }, () => {});
  }

  /** Ends the session without a goaway: the reader has left, or gets an error status instead. */
  endSession(): void {
    this.#context.exchange.tick();
    this.session.sink = null;
    this.#context.sessions.end(this.session, null, '');
  }

  /** The id that resumes after the events so far. Null if the stream cannot be resumed. */
  position(): string | null {
    return this.#replay === null ? null : this.#replay.idAt(this.#context.exchange.clock);
  }

  /** While events are held, the session must send nothing more. */
  get unsent(): number {
    return this.#held.length === 0 ? 0 : Number.POSITIVE_INFINITY;
  }

  send(chunk: Chunk): void {
    const { exchange } = this.#context;
    const reader = this.#reader;
    reader.open(chunk.bytes, chunk.start, chunk.end, chunk.size);
    for (let found = reader.next(); found === Found.frame; found = reader.next()) {
      if (reader.type === FrameType.publish) {
        const takes = this.#replay?.takes(reader.lane, reader.timestamp) ?? true;
        const message = takes ? messageOf(exchange, reader) : null;
        if (message !== null) this.#message(message);
      } else if (reader.type === FrameType.past) {
        const past = pastOf(reader);
        if (past !== null) this.#replay?.onPast(past, exchange.clock);
        const message = pastMessageOf(reader.bytes, past);
        if (message !== null) this.#message(message);
      } else if (reader.type === FrameType.place) this.#replay?.onPlace(reader);
      else if (reader.type === FrameType.replaying) {
        this.#replay?.onStage(reader);
        this.#write('', 'position', this.position());
      }
    }
    this.cycleBytes = cycleBytesAfter(chunk.size);
    exchange.pool.give(chunk);
  }

  credit(): void {}

  gap(missed: number, reason: string): void {
    const { counters } = this.#context.exchange;
    counters[C.gapFrames]++;
    counters[C.gapMessages] += Math.max(0, missed);
    this.#write(JSON.stringify({ op: 'gap', missed, reason }), 'gap', null);
  }

  warnOfExpiry(expiresIn: number): boolean {
    this.#write(
      JSON.stringify(expiryWarning(expiresIn, 'Open the stream again with a new one.')),
      'warning',
      null,
    );
    return true;
  }

  pause(): void {}

  resume(): void {}

  probe(): void {}

  close(code: ErrorCode | null, message: string, reconnect: boolean): void {
    if (code !== null)
      this.writer.write(JSON.stringify({ op: 'goaway', code, message, reconnect }), 'goaway', null);
    this.writer.end();
  }

  #message(message: object): void {
    const id = this.#replay === null ? String(++this.#messages) : this.position();
    this.#write(writeJson(message), 'message', id);
  }

  #write(text: string, event: StreamEvent, id: string | null): void {
    if (this.#held.length > 0 || !this.writer.write(text, event, id)) this.#held.push({ text, event, id });
  }

  #onDrain(): void {
    let taken = 0;
    for (const { text, event, id } of this.#held) {
      if (!this.writer.write(text, event, id)) break;
      taken++;
    }
    this.#held.splice(0, taken);
    if (this.#held.length > 0) return;
    this.#context.exchange.tick();
    this.session.touchBacklog();
  }
}
