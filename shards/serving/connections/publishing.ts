/**
 * Turns the frames that an agent publishes into runs, and hands each run to the exchange.
 *
 * Consecutive frames form one run if they name their topics by id and share a lane and a route. A frame that
 * spells its topic out, or has extensions, is checked in full and travels alone.
 */
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import {
  decodeTopic,
  isAddress,
  PRESENCE_PREFIX,
  publishProblem,
  REPLY_PREFIX,
} from '../../../lib/topics/topic.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { batchChecksumHolds } from '../../../lib/wire/batch-checksum.js';
import { checksumHolds, Seeds } from '../../../lib/wire/checksum.js';
import { EXTENSION_FLAGS, Extension, Extensions, SINGLE } from '../../../lib/wire/extensions.js';
import {
  ANSWERED_FLAGS,
  Flag,
  FrameType,
  OFFSET_FLAGS,
  OFFSET_TOPIC_ID,
  readU32,
} from '../../../lib/wire/frame.js';
import { utf8 } from '../../../lib/wire/text.js';
import { spellOut } from '../../../lib/wire/writer.js';
import { C } from '../../base/telemetry/counters.js';
import { Reason } from '../../base/telemetry/ledger.js';
import type { History } from '../../live/history/history.js';
import type { Retained } from '../../live/history/retained.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import type { MailboxSubscriber, Route } from '../../live/routing/route.js';
import { Run } from '../../live/routing/run.js';
import type { Session } from '../../live/routing/session.js';
import type { Refusal, Sink } from '../../live/routing/sink.js';
import type { Topic } from '../../live/routing/topic-table.js';
import type { Assured, OnStored } from '../../stored/mailboxes/assured.js';
import type { Emergency } from '../admin/emergency.js';

export class Publishing {
  readonly emergency: Emergency;
  readonly #exchange: Exchange;
  readonly #assured: Assured;
  readonly #history: History;
  readonly #retained: Retained;
  readonly #verify: boolean;
  readonly #extensions = new Extensions();
  /** Reads single frames that are not part of a batch. */
  readonly #ownReader = new BatchReader();
  /** The run that `publishRun` gathers. It means nothing between two calls. */
  readonly #run = new Run();
  readonly #seeds = new Seeds();

  /** `verify`: whether the checksums of live messages are checked too. */
  constructor(
    exchange: Exchange,
    assured: Assured,
    history: History,
    retained: Retained,
    emergency: Emergency,
    verify: boolean,
  ) {
    this.emergency = emergency;
    this.#exchange = exchange;
    this.#assured = assured;
    this.#history = history;
    this.#retained = retained;
    this.#verify = verify;
  }

  /**
   * Publishes the frame that `reader` stands on, and all following frames that fit into the same run.
   * Refusals go to `sink`. Leaves the reader on the first frame after the run, and returns its `Found`.
   */
  publishRun(session: Session, reader: BatchReader, sink: Pick<Sink, 'refuse'>): Found {
    if (session.hasMoved && this.#publishByFormerId(session, reader, sink)) return reader.next();
    const run = this.#run.open(session.sender, reader.bytes, reader.start, reader.end);
    // A plain frame names its topic by id, and needs no further checks. Only plain frames are gathered.
    const isPlain = (run.flags & SINGLE) === 0 && reader.topicId !== 0 && !this.#verify;
    let refused = isPlain ? this.#findTopicById(session, reader, run) : this.#check(session, reader, run);
    let found: Found;
    if (refused !== null) found = reader.next();
    else if ((run.flags & Flag.assured) === 0) {
      found = isPlain ? this.#gather(session, reader, run) : reader.next();
      const code = this.sendFor(session, run, false);
      if (code !== null) refused = refusal(code, null, run.topic, isPlain ? null : this.#correlation());
    } else {
      refused = this.#tryAssured(session, reader, run);
      found = this.#gatherAssured(session, reader);
    }
    if ((run.flags & ANSWERED_FLAGS) === 0) session.taken += run.frames;
    if (refused !== null) sink.refuse?.(refused);
    return found;
  }

  #findTopicById(session: Session, reader: BatchReader, run: Run): Refusal | null {
    const id = this.#exchange.topicIds.find(reader.topicId);
    if (id === undefined || !session.ids.knownTopics.has(id.index) || reader.topicLength !== 0)
      return unknownId(reader.topicId);
    run.setTopicId(id);
    return this.#forbidden(session, run);
  }

  #forbidden({ access }: Session, run: Run): Refusal | null {
    const why = access === null ? null : access.refusal(run, this.#exchange.now);
    return why === null ? null : refusal('FORBIDDEN_TOPIC', why, run.topic);
  }

  /** Adds frames to the run until one does not fit. Returns the reader's result for that frame. */
  #gather(session: Session, reader: BatchReader, run: Run): Found {
    let { id } = run.topicId!;
    // `routeOf` would count a hit of the cache, and `send` counts that.
    const { maxRunFrames } = this.#exchange.topics.routeOf(run.entry!) ?? this.#exchange.routeOf(run.entry!);
    for (;;) {
      while (run.frames < maxRunFrames && reader.nextAlike()) run.extend(reader.end);
      const found = reader.next();
      if (run.frames === maxRunFrames || !isPublishOf(session, reader, found)) return found;
      if (reader.lane !== run.lane || reader.topicLength !== 0 || (reader.flags & SINGLE) !== 0) return found;
      if (reader.topicId !== id && !this.#changeTopic(session, run, reader.topicId)) return found;
      id = reader.topicId;
      run.extend(reader.end);
    }
  }

  /** Lets the run go on with another topic, if the session knows its id and it has the same route. */
  #changeTopic(session: Session, run: Run, topicId: number): boolean {
    const id = this.#exchange.topicIds.find(topicId);
    if (id === undefined || !session.ids.knownTopics.has(id.index)) return false;
    if (session.access !== null && session.access.topicRefusal(id.topic.text) !== null) return false;
    if (!this.#exchange.joins(run.topicId!, id, run.lane, true)) return false;
    run.setTopicId(id);
    return true;
  }

  /**
   * Sends the live messages of a client. Returns the error code that it must hear, or null. `isAnswered`: its door
   * answers each message.
   */
  sendFor(session: Session, run: Run, isAnswered: boolean): ErrorCode | null {
    session.tally.published(run);
    const code = this.send(run);
    return code !== 'EMERGENCY' || this.emergency.tells(session, isAnswered || isAwaited(run)) ? code : null;
  }

  /** Routes and delivers a run of live messages. Returns an error code for the publisher, or null. */
  send(run: Run): ErrorCode | null {
    const exchange = this.#exchange;
    const { counters } = exchange;
    const { frames, isRetained } = run;
    this.emergency.count(run.lane, frames);
    if (this.emergency.drops(run)) {
      counters[C.publishesIn] += frames;
      counters[C.publishBytesIn] += run.size;
      return 'EMERGENCY';
    }
    if (isRetained) {
      const problem = this.#retained.problem(exchange, run.from, run.topic, run.bytes, run.start, run.end);
      if (problem !== null) return problem;
      this.#retained.order.giveOlderNow(exchange, run.topic);
    }
    exchange.taps?.see(run);
    const route = exchange.routeFor(run);
    counters[C.publishesIn] += frames;
    counters[C.publishBytesIn] += run.size;
    const offset = route.kept ? this.#history.record(run, exchange.clock) : 0;
    // Store a last value before delivering it, so that an agent that subscribes meanwhile cannot miss it.
    if (isRetained) this.#retain(run, offset, route, route.peers);
    run.offset = offset;
    run.stamp = exchange.now;

    const subscribers = route.sessions.length + route.skipping.length + route.peers.length;
    if (subscribers === 0 && !route.mailboxes.some(storesLiveHere)) {
      counters[C.routedNone] += frames;
      if ((run.flags & Flag.wantsReply) === 0 && !isAddress(run.topic)) return null;
      exchange.traffic.dropped(run.bytes, run.start, Reason.noAgent, frames);
      return 'UNKNOWN_AGENT';
    }
    counters[subscribers <= 1 ? C.routedUnicast : C.routedMulticast] += frames;
    exchange.sample(run);
    if (isRetained) {
      // Other engines can see the value in shared memory already, and may look for it in their links.
      exchange.forward(route.peers, run);
      exchange.cycle.flushPeers();
    }
    exchange.deliver(route, run);
    if (!isRetained) exchange.forward(route.peers, run);
    run.weight = 0;
    return null;
  }

  // Frames that travel alone.

  /**
   * An agent that was handed over names topics by the ids of its former shards. This publishes a copy of the
   * frame with its topic spelled out, so the agent soon learns this shard's id. Returns false for other ids.
   */
  #publishByFormerId(session: Session, reader: BatchReader, sink: Pick<Sink, 'refuse'>): boolean {
    const { topicIds, settings } = this.#exchange;
    const { bytes, start, end, topicId } = reader;
    const own = topicIds.find(topicId);
    if (
      topicId === 0 ||
      reader.topicLength !== 0 ||
      (own !== undefined && session.ids.knownTopics.has(own.index))
    )
      return false;
    const topic = topicIds.textOf(topicId);
    if (topic === undefined) return false;
    const seed = this.#seeds.of(session.sender.text, topic);
    const text = utf8(topic);
    const copy = Buffer.allocUnsafe(Math.min(end - start + text.length, settings.maxPayload));
    // The copy gets a new checksum, which must not hide a wrong one.
    const isIntact = checksumHolds(bytes, start, end - start, seed);
    if (isIntact && spellOut(copy, bytes, start, end, text, seed) !== 0) {
      this.#ownReader.open(copy, 0, copy.length, copy.length);
      this.#ownReader.next();
      this.publishRun(session, this.#ownReader, sink);
    } else if (isIntact) sink.refuse?.(refusal('PAYLOAD_TOO_LARGE', null, topic));
    // The agent may have guessed the id, so it must not learn the topic.
    else sink.refuse?.(refusal('CHECKSUM_MISMATCH'));
    return true;
  }

  /** Checks the frame's extensions, topic and checksum, and sets the run's topic. */
  #check(session: Session, reader: BatchReader, run: Run): Refusal | null {
    const { bytes, start, end, flags } = reader;
    const extensions = this.#extensions;
    const wrong = extensions.read(bytes, reader.extensionsStart, reader.payloadStart);
    if (wrong !== null) return refusal(wrong);
    if ((flags & EXTENSION_FLAGS) !== extensions.flags)
      return refusal('BAD_FLAGS', 'The flags do not match the extensions.');
    const unknown =
      reader.topicId === 0
        ? this.#findSpelledTopic(session, reader, run)
        : this.#findTopicById(session, reader, run);
    if (unknown !== null) return { ...unknown, correlation: this.#correlation() };

    const { topic } = run;
    const assured = (flags & Flag.assured) !== 0;
    if (
      (this.#verify || assured) &&
      !batchChecksumHolds(bytes, start, end - start, this.#seeds.of(session.sender.text, topic))
    ) {
      this.#exchange.traffic.dropped(bytes, start, Reason.invalid, 1);
      return refusal('CHECKSUM_MISMATCH', null, topic, this.#correlation());
    }
    if (!assured && extensions.has(Extension.delay))
      return refusal('BAD_EXTENSION', 'Only an assured message can be delayed.', topic, this.#correlation());
    return null;
  }

  #findSpelledTopic(session: Session, reader: BatchReader, run: Run): Refusal | null {
    const text = decodeTopic(reader.bytes, reader.topicStart, reader.extensionsStart);
    if (text === null) return refusal('BAD_UTF8', 'The topic is not UTF-8.');
    const known = this.#exchange.topics.get(text) ?? null;
    // A known topic was checked when it entered the table, unless the bus itself publishes on it.
    if (known === null || text.startsWith(PRESENCE_PREFIX)) {
      const problem = publishProblem(text);
      if (problem !== null) return refusal(problem.code, problem.message, text);
    }
    run.setTopic(text, known);
    // Check the right first, or refused topics would fill the table.
    const forbidden = this.#forbidden(session, run);
    if (forbidden === null && !text.startsWith(REPLY_PREFIX)) run.entry = this.#offerId(session, text, known);
    return forbidden;
  }

  /** The id by which the publisher knows the message whose extensions were read last. */
  #correlation(): Uint8Array | null {
    return this.#extensions.correlation ?? this.#extensions.messageId;
  }

  /** Adds a spelled-out topic to the table, and announces its id to the publisher once it has one. */
  #offerId(session: Session, text: string, known: Topic | null): Topic | null {
    const topic = known ?? this.#exchange.topics.add(text);
    if (topic === null || !session.ids.announces) return topic;
    const id = this.#exchange.seen(topic);
    if (id !== null && !session.ids.knownTopics.has(id.index)) session.ids.announceTopic(id);
    return topic;
  }

  // Assured messages.

  /**
   * Stores an assured message from the JSON protocol or the HTTP API in every matching mailbox. `run` is its
   * frame. Throws if the message is refused at once. Otherwise `onStored` gets the outcome.
   */
  store(session: Session, run: Run, onStored: OnStored): void {
    const reader = this.#ownReader;
    reader.open(run.bytes, run.start, run.end, run.size);
    reader.next();
    this.#extensions.read(run.bytes, reader.extensionsStart, reader.payloadStart);
    this.#takeAssured(session, reader, run, onStored);
  }

  #tryAssured(session: Session, reader: BatchReader, run: Run): Refusal | null {
    try {
      this.#takeAssured(session, reader, run, null);
      return null;
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      return refusal(error.code, error.message, run.topic, this.#extensions.messageId);
    }
  }

  /** Takes the assured message that `reader` stands on, whose extensions were read. Throws to refuse it. */
  #takeAssured(session: Session, reader: BatchReader, run: Run, onStored: OnStored | null): void {
    const exchange = this.#exchange;
    const extensions = this.#extensions;
    const { from, bytes, start, end, topic } = run;
    this.#countAssured(session, run.lane, run.size);
    // A message that is sent again may be stored already, and then its publisher must get the ack.
    if ((run.flags & Flag.repeated) === 0) this.emergency.admitAssured(run.lane);
    const retains =
      run.isRetained &&
      // If a resent message is still the last value, subscribers have had it.
      ((run.flags & Flag.repeated) === 0 || !this.#retained.isLast(topic, extensions.messageId));
    if (!retains) {
      this.#assured.take(session, reader, extensions, run, onStored, null);
      return;
    }
    if (extensions.delay !== null)
      throw new FlowbusError(
        'BAD_EXTENSION',
        'A last value cannot be delayed: new subscribers get it at once.',
      );
    const problem = this.#retained.problem(exchange, from, topic, bytes, start, end);
    if (problem !== null) throw new FlowbusError(problem);
    this.#retained.order.giveOlderNow(exchange, topic);
    this.#assured.take(session, reader, extensions, run, onStored, (offset, route, peers) =>
      this.#retain(run, offset, route, peers),
    );
    exchange.cycle.flushPeers();
  }

  /** Like `#gather`, for the frames behind an assured message. Then sends them all to their mailboxes. */
  #gatherAssured(session: Session, reader: BatchReader): Found {
    const assured = this.#assured;
    let found = reader.next();
    for (; isPublishOf(session, reader, found) && assured.continues(session, reader); found = reader.next()) {
      const { bytes, start, end } = reader;
      // Sender and topic are those of the previous message, so the seed is too.
      if (!batchChecksumHolds(bytes, start, end - start, this.#seeds.last)) break;
      this.#countAssured(session, reader.lane, end - start);
      assured.extend(end);
    }
    assured.finish();
    return found;
  }

  #countAssured({ tally }: Session, lane: number, bytes: number): void {
    tally.sent++;
    this.emergency.count(lane, 1);
    const { counters } = this.#exchange;
    counters[C.publishesIn]++;
    counters[C.publishBytesIn] += bytes;
  }

  // Last values.

  /** The topic of the publish frame at `bytes[start]` if it is a last value, or null. */
  valueTopicOf(bytes: Uint8Array, start: number): string | null {
    if ((bytes[start + OFFSET_FLAGS] & Flag.retain) === 0) return null;
    const exchange = this.#exchange;
    const id = readU32(bytes, start + OFFSET_TOPIC_ID);
    // An agent that was handed over may use the id of its former shard.
    return exchange.topicIds.textAt(bytes, start) ?? exchange.topicIds.textOf(id) ?? null;
  }

  /** See `ValueOrder.mustWait`. */
  valueMustWait(topic: string): boolean {
    return this.#retained.order.mustWait(this.#exchange, topic);
  }

  /** Stores the run's frame as its topic's last value. The caller then delivers it, also to `peers`. */
  #retain(run: Run, offset: number, route: Route, peers: readonly Peer[]): void {
    const exchange = this.#exchange;
    this.#retained.set(exchange, run, offset, peers);
    exchange.valueComes(route, run.topic, run.lane);
    // Every node keeps every last value, so the gateway gets it even without a subscriber behind it.
    const { gateway } = exchange;
    if (!gateway?.up || peers.includes(gateway)) return;
    run.stamp = exchange.now;
    gateway.forward(run);
  }
}

export function isPublishOf(session: Session, reader: BatchReader, found: Found): boolean {
  return (
    found === Found.frame && reader.type === FrameType.publish && reader.sender === session.sender.number
  );
}

/** Whether the publisher must hear of this message's loss: it awaits a reply, or an older last value stays. */
function isAwaited({ flags }: Run): boolean {
  return (flags & (Flag.wantsReply | Flag.retain)) !== 0;
}

/** Mailboxes on other engines need no such check: their peers are in the route. */
function storesLiveHere(mailbox: MailboxSubscriber): boolean {
  return mailbox.isLocal && mailbox.isGroup;
}

function unknownId(id: number): Refusal {
  return refusal('UNKNOWN_TOPIC_ID', `Topic id ${id} was not announced on this connection.`);
}

function refusal(
  code: ErrorCode,
  message: string | null = null,
  topic: string | null = null,
  correlation: Uint8Array | null = null,
): Refusal {
  return { code, message, topic, correlation };
}
