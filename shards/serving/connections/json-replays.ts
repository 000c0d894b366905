/**
 * The replays of one JSON connection. A JSON message names no subscription, so the connection must show each
 * message once for all its subscriptions together. It drops a live message if any replay brings it too.
 */
import type { ReadonlyLargeSet } from '../../../lib/large-map.js';
import { isWildcard, matches } from '../../../lib/topics/topic.js';
import { PatternTrie } from '../../../lib/topics/trie.js';
import type { BatchReader } from '../../../lib/wire/batch.js';
import { LANE_COUNT, OFFSET_LANE } from '../../../lib/wire/frame.js';
import { LiveOffsets, type Past, PastKind, readReplaying } from '../../../lib/wire/past.js';
import { Position, ReplayHandover } from '../../../lib/wire/replay-handover.js';

class JsonReplay {
  readonly stream: number;
  readonly pattern: string;
  /** The session was not subscribed to this pattern before. */
  readonly isNew: boolean;
  readonly handover = new ReplayHandover();
  /**
   * By slot and lane, the offset of the first live message that was dropped for this replay. Other
   * subscriptions may want those messages, so the replay owes them even after an unsubscribe.
   */
  readonly #owed = new Map<number, number>();

  readonly siblings: Siblings;
  /** By slot, the offset behind the last message that it has brought while it was subscribed. */
  readonly brought: number[] = [];
  isSubscribed = true;

  constructor(stream: number, pattern: string, isNew: boolean, siblings: Siblings) {
    this.siblings = siblings;
    this.stream = stream;
    this.pattern = pattern;
    this.isNew = isNew;
  }

  /** Records that a live message was dropped because this replay brings it. */
  owe(slot: number, lane: number, offset: number): void {
    const key = slot * LANE_COUNT + lane;
    if (!this.handover.hasCaughtUp && !this.#owed.has(key)) this.#owed.set(key, offset);
  }

  get isOwing(): boolean {
    return !this.handover.hasCaughtUp && this.#owed.size > 0;
  }

  owes(slot: number, lane: number, offset: number): boolean {
    return offset >= (this.#owed.get(slot * LANE_COUNT + lane) ?? Number.POSITIVE_INFINITY);
  }
}

/** The replays that one subscribe has begun. A message that matches several of their patterns is shown once. */
export class Siblings {
  readonly #trie = new PatternTrie<JsonReplay>();

  add(replay: JsonReplay): void {
    this.#trie.add(replay.pattern, replay);
  }

  /** Whether a sibling of `replay` shows this message instead. */
  shows(replay: JsonReplay, { kind, topic, slot, offset }: Past): boolean {
    if (this.#trie.size === 1) return false;
    const matching: JsonReplay[] = [];
    this.#trie.collect(topic, matching);
    // A last value has no offset. The first new pattern that matches it brings it.
    if (kind === PastKind.retained)
      return matching.some(
        ({ stream, isNew, isSubscribed }) => stream < replay.stream && isNew && isSubscribed,
      );
    return matching.some(
      ({ brought, handover }) =>
        offset < (brought[slot] ?? 0) && handover.positionOf(slot, offset) !== Position.before,
    );
  }
}

export class JsonReplays {
  readonly #offsets = new LiveOffsets();
  /** Holds at most one replay for each subscribed pattern, plus the running ones. */
  readonly #byStream = new Map<number, JsonReplay>();
  readonly #trie = new PatternTrie<JsonReplay>();
  /** The replays whose patterns are still subscribed. */
  readonly #byPattern = new Map<string, JsonReplay>();
  /**
   * Replays that were unsubscribed before they caught up. They keep running for the messages that they owe.
   */
  readonly #left = new Set<JsonReplay>();
  #lastStream = 0;

  /** Registers a replay and returns its stream number. `patterns` are the session's current subscriptions. */
  begin(pattern: string, patterns: ReadonlyLargeSet<string>, siblings = new Siblings()): number {
    const before = this.#byPattern.get(pattern);
    if (before !== undefined) this.#remove(before);
    for (const left of this.#left) if (left.handover.hasCaughtUp) this.#remove(left);
    const replay = new JsonReplay(++this.#lastStream, pattern, !patterns.has(pattern), siblings);
    siblings.add(replay);
    this.#byStream.set(replay.stream, replay);
    this.#byPattern.set(pattern, replay);
    this.#trie.add(pattern, replay);
    return replay.stream;
  }

  /** Call when `patterns` are unsubscribed. Returns the streams that must still run to their end. */
  forget(patterns: readonly string[]): number[] {
    for (const pattern of patterns) {
      const replay = this.#byPattern.get(pattern);
      this.#byPattern.delete(pattern);
      if (replay === undefined) continue;
      replay.isSubscribed = false;
      if (replay.isOwing) this.#left.add(replay);
      else this.#remove(replay);
    }
    return [...this.#left].filter(({ isOwing }) => isOwing).map(({ stream }) => stream);
  }

  #remove(replay: JsonReplay): void {
    this.#byStream.delete(replay.stream);
    this.#left.delete(replay);
    this.#trie.remove(replay.pattern, replay);
  }

  /** Reads a `place` frame. */
  onPlace(reader: BatchReader): void {
    this.#offsets.note(reader.lane, reader.bytes, reader.payloadStart, reader.end);
  }

  /** Reads a `replaying` frame. */
  onStage(reader: BatchReader): void {
    const notice = readReplaying(reader.bytes, reader.payloadStart, reader.end);
    if (notice !== null) this.#byStream.get(notice.stream)?.handover.onStage(notice);
  }

  /** Whether to show the live message that just arrived on `lane`. Call it once for every live message. */
  takes(lane: number, topic: string, patterns: ReadonlyLargeSet<string>): boolean {
    const offset = this.#offsets.next(lane, 0);
    if (offset === 0) return true;
    const { slot } = this.#offsets;
    const late: string[] = [];
    const matching: JsonReplay[] = [];
    this.#trie.collect(topic, matching);
    for (const replay of matching) {
      const position = replay.handover.positionOf(slot, offset);
      if (position === Position.within) {
        replay.owe(slot, lane, offset);
        return false;
      }
      if (position === Position.before && replay.isNew) late.push(replay.pattern);
    }
    // The message is older than the `late` subscriptions. Show it only if another one wants it.
    return late.length === 0 || isSubscribed(patterns, topic, late);
  }

  /**
   * Whether to show a message of the history. An unsubscribed replay shows only the messages that it owes.
   */
  takesPast(bytes: Uint8Array, past: Past, patterns: ReadonlyLargeSet<string>): boolean {
    const { stream, slot, offset, topic, start } = past;
    const replay = this.#byStream.get(stream);
    if (replay === undefined) return true;
    if (replay.siblings.shows(replay, past)) return false;
    if (replay.isSubscribed) {
      if (past.kind === PastKind.replayed) replay.brought[slot] = offset + 1;
      return true;
    }
    const lane = bytes[start + OFFSET_LANE] & 7;
    return replay.owes(slot, lane, offset) && isSubscribed(patterns, topic, []);
  }
}

/** Whether one of `patterns` matches the topic, other than those in `except`. */
function isSubscribed(patterns: ReadonlyLargeSet<string>, topic: string, except: readonly string[]): boolean {
  for (const pattern of patterns)
    if ((isWildcard(pattern) ? matches(pattern, topic) : pattern === topic) && !except.includes(pattern))
      return true;
  return false;
}
