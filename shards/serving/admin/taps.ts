/**
 * The taps on one shard. A tap sees each message once, on the shard where its publisher hands it in. It is no
 * subscriber: routes, holds and counts know nothing of it.
 *
 * The shard of the reader polls all shards. The first poll opens the tap, and each poll takes its sample away. A
 * tap without polls closes by itself, so a lost shard or node leaves nothing behind.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { insideOf } from '../../../lib/security/admin-rights.js';
import { OWN_NAME } from '../../../lib/security/pattern-sets.js';
import type { TapFilter, TappedMessage, TapSample } from '../../../lib/telemetry/tap.js';
import { agentAddress, matches, REPLY_PREFIX, topicRoot } from '../../../lib/topics/topic.js';
import { Extension, Extensions, endOfExtension, findExtension } from '../../../lib/wire/extensions.js';
import {
  Flag,
  HEADER_SIZE,
  LANES,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_TOPIC_ID,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  readU32,
} from '../../../lib/wire/frame.js';
import { standInOf } from '../../../lib/wire/stand-in.js';
import { equals, fromHex, utf8 } from '../../../lib/wire/text.js';
import { C } from '../../base/telemetry/counters.js';
import type { Sessions } from '../../live/agents/sessions.js';
import type { Answer, Query } from '../../live/control/query.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Run } from '../../live/routing/run.js';
import { Session } from '../../live/routing/session.js';
import { failed } from './answers.js';
import { previewOf } from './payload-preview.js';
import { TapSampler } from './tap-sampler.js';

/** Every tap is on every shard, so this is the limit of the whole cluster. */
const MAX_TAPS = 16;
/** No reader may take them all. */
const MAX_OF_READER = 8;
/** The admins of the same topics share this many. */
const MAX_OF_SCOPE = 4;
/** All admins of only some topics share this many. The others stay for admins of the whole bus. */
const MAX_SCOPED = 12;
/** A tap closes after this time without a poll (ms). A poll that waits for silent nodes takes up to 6 s. */
const LEASE = 10_000;
/** A tap remembers its decision for this many topics. */
const MAX_DECIDED = 16_384;

/** The place of the trace id in a traceparent. */
const TRACE_START = 3;
const TRACE_END = 35;
const TRACE_ID = /^[0-9a-f]{32}$/;
const NOTHING: TapSample = { messages: [], leftOut: 0, missing: [] };

const extensions = new Extensions();

export class Taps {
  readonly #exchange: Exchange;
  readonly #sessions: Sessions;
  #open: readonly Tap[] = [];

  constructor(exchange: Exchange, sessions: Sessions) {
    this.#exchange = exchange;
    this.#sessions = sessions;
  }

  answer(query: Query<'tap'>): Answer {
    let tap = this.#open.find(({ id }) => id === query.id);
    if (query.wanted === null) {
      this.#close(query.id);
      return { op: 'tap', sample: NOTHING, replyPrefix: null };
    }
    if (tap === undefined) {
      const refusal = this.#refusal(query);
      if (refusal !== null)
        return failed(new FlowbusError('LIMIT_REACHED', `${refusal}. Close one of them.`));
      tap = new Tap(this.#exchange, query, query.wanted, () => this.#close(query.id));
      this.#use([...this.#open, tap]);
    }
    tap.lease.refresh();
    const replyPrefix = this.#replyPrefixOf(query.wanted.agent);
    tap.replyPrefix = replyPrefix ?? query.replyPrefix;
    return { op: 'tap', sample: tap.take(), replyPrefix };
  }

  see(run: Run): void {
    for (let i = 0; i < this.#open.length; i++) this.#open[i].see(run);
  }

  /** Why there is no room for a new tap, or null. */
  #refusal(query: Query<'tap'>): string | null {
    const { reader } = query;
    const topics = topicsOf(query);
    const count = (test: (tap: Tap) => boolean): number => this.#open.filter(test).length;
    if (reader !== undefined && count((tap) => tap.reader === reader) >= MAX_OF_READER)
      return `${reader} has ${MAX_OF_READER} open taps`;
    if (topics !== null && count((tap) => tap.topics === topics) >= MAX_OF_SCOPE)
      return `The admins of these topics have ${MAX_OF_SCOPE} open taps`;
    if (topics !== null && count((tap) => tap.topics !== null) >= MAX_SCOPED)
      return `Admins of only some topics have ${MAX_SCOPED} open taps`;
    return this.#open.length >= MAX_TAPS ? `The cluster has ${MAX_TAPS} open taps` : null;
  }

  #close(id: string): void {
    clearTimeout(this.#open.find((tap) => tap.id === id)?.lease);
    this.#use(this.#open.filter((tap) => tap.id !== id));
  }

  #use(open: readonly Tap[]): void {
    this.#open = open;
    this.#exchange.taps = open.length === 0 ? null : this;
    this.#exchange.counters[C.taps] = open.length;
  }

  /** How the reply addresses of an agent begin. Null unless its session is on this shard. */
  #replyPrefixOf(agentId: string | null): string | null {
    const session = agentId === null ? null : this.#sessions.locate(agentId);
    if (!(session instanceof Session)) return null;
    return `${REPLY_PREFIX}${this.#exchange.settings.node}.${session.sender.number.toString(36)}.`;
  }
}

/** The reader's scope as text, which the admins of one team share. Null if it may see the whole bus. */
function topicsOf({ scope }: Query<'tap'>): string | null {
  return scope === undefined ? null : JSON.stringify(scope.lists).replaceAll(OWN_NAME, () => scope.agentId);
}

/** One reader's filter, and the sample since its last poll. A message that is left out allocates nothing. */
class Tap {
  readonly id: string;
  readonly reader: string | undefined;
  readonly topics: string | null;
  readonly lease: NodeJS.Timeout;
  /** How the reply addresses of the filter's agent begin. */
  replyPrefix: string | null = null;
  readonly #exchange: Exchange;
  readonly #filter: TapFilter;
  /** The address of the filter's agent. */
  readonly #address: string | null;
  /** Each id of the filter's conversation, as it would stand in a correlation and in a traceparent. */
  readonly #conversation: readonly { correlation: Uint8Array; trace: Uint8Array }[] | null;
  readonly #isInScope: (topic: string) => boolean;
  /** The first level of each topic that the tap shows, and null for each topic that it does not. */
  readonly #roots = new Decisions((topic) => (this.#shows(topic) ? topicRoot(topic) : null));
  /** A reply address is in no scope. A reply counts as part of the mail of the agent that sends it. */
  readonly #showsRepliesOf = new Decisions((agentId) => this.#isInScope(agentAddress(agentId)));
  #sampler = new TapSampler();
  #seen = 0;

  constructor(exchange: Exchange, query: Query<'tap'>, filter: TapFilter, onExpiry: () => void) {
    this.id = query.id;
    this.reader = query.reader;
    this.topics = topicsOf(query);
    this.lease = setTimeout(onExpiry, LEASE).unref();
    this.#exchange = exchange;
    this.#filter = filter;
    this.#address = filter.agent === null ? null : agentAddress(filter.agent);
    this.#conversation =
      filter.conversation?.map((hex) => ({ correlation: fromHex(hex)!, trace: utf8(hex) })) ?? null;
    this.#isInScope = insideOf(query.scope);
  }

  take(): TapSample {
    const messages = this.#sampler.messages();
    const leftOut = this.#seen - messages.length;
    this.#sampler = new TapSampler();
    this.#seen = 0;
    return { messages, leftOut, missing: [] };
  }

  see(run: Run): void {
    const { lane } = this.#filter;
    if ((lane !== null && lane !== LANES[run.lane]) || !this.#isOfConversation(run)) return;
    const { bytes, end } = run;
    // Each pass takes the neighbouring frames of one topic. Only the run's last topic can be spelled out.
    for (let start = run.start, next = start; start < end; start = next) {
      const id = readU32(bytes, start + OFFSET_TOPIC_ID);
      let frames = 0;
      for (; next < end && readU32(bytes, next + OFFSET_TOPIC_ID) === id; frames++)
        next += readU32(bytes, next + OFFSET_TOTAL);
      this.#offer(
        run,
        next === end ? run.topic : this.#exchange.topicIds.textAt(bytes, start)!,
        start,
        frames,
      );
    }
  }

  /** Counts and samples `frames` messages on one topic, which begin at `run.bytes[start]`. */
  #offer(run: Run, topic: string, start: number, frames: number): void {
    const from = run.from.text;
    if (!this.#isOfAgent(from, topic)) return;
    const root = this.#roots.of(topic);
    if (root === null || (topic.startsWith(REPLY_PREFIX) && !this.#showsRepliesOf.of(from))) return;
    this.#seen += frames;
    for (let at = start, left = frames; left > 0 && this.#sampler.wants(topic, root); left--) {
      this.#sampler.add(messageOf(this.#exchange, run, topic, at));
      at += readU32(run.bytes, at + OFFSET_TOTAL);
    }
  }

  #shows(topic: string): boolean {
    const { pattern } = this.#filter;
    if (pattern !== null && !matches(pattern, topic)) return false;
    return topic.startsWith(REPLY_PREFIX) || this.#isInScope(topic);
  }

  #isOfAgent(from: string, topic: string): boolean {
    const { agent } = this.#filter;
    if (agent === null || agent === from || topic === this.#address) return true;
    return this.replyPrefix !== null && topic.startsWith(this.replyPrefix);
  }

  /** All frames of a run have the same correlation and traceparent, so the first one decides. */
  #isOfConversation({ bytes, start, flags }: Run): boolean {
    const ids = this.#conversation;
    if (ids === null) return true;
    if ((flags & Flag.extensions) === 0) return false;
    const end = start + readU32(bytes, start + OFFSET_TOTAL);
    const tag = findExtension(bytes, start, end, Extension.correlation);
    const parent = findExtension(bytes, start, end, Extension.traceparent);
    for (let i = 0; i < ids.length; i++) {
      if (tag >= 0 && equals(ids[i].correlation, bytes, tag, endOfExtension(bytes, tag))) return true;
      if (parent >= 0 && equals(ids[i].trace, bytes, parent + TRACE_START, parent + TRACE_END)) return true;
    }
    return false;
  }
}

/** Remembers the results of a function, because matching a pattern is too slow for each message. */
class Decisions<Result extends string | boolean | null> {
  readonly #decide: (name: string) => Result;
  readonly #results = new Map<string, Result>();

  constructor(decide: (name: string) => Result) {
    this.#decide = decide;
  }

  of(name: string): Result {
    let result = this.#results.get(name);
    if (result !== undefined) return result;
    if (this.#results.size === MAX_DECIDED) this.#results.clear();
    result = this.#decide(name);
    this.#results.set(name, result);
    return result;
  }
}

/** Describes the frame at `run.bytes[start]`. Its time is monotonic, see `withTimesOfDay`. */
function messageOf(exchange: Exchange, run: Run, topic: string, start: number): TappedMessage {
  const { bytes } = run;
  const end = start + readU32(bytes, start + OFFSET_TOTAL);
  const size = readU32(bytes, start + OFFSET_PAYLOAD_SIZE);
  extensions.read(bytes, start + HEADER_SIZE + bytes[start + OFFSET_TOPIC_LENGTH], end - size);
  const traceId = extensions.traceparent?.slice(TRACE_START, TRACE_END) ?? '';
  return {
    topic,
    from: run.from.text,
    lane: LANES[run.lane],
    assured: (run.flags & Flag.assured) !== 0,
    size: standInOf(bytes, start, end)?.size ?? size,
    node: exchange.settings.node,
    time: exchange.clock,
    correlation: extensions.correlationHex,
    replyTo: extensions.replyTo,
    traceId: TRACE_ID.test(traceId) ? traceId : null,
    payload: previewOf(bytes, start, end),
  };
}
