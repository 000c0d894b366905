/**
 * The numbers that an engine gives to senders. It announces them to its connections and links, like topic ids.
 *
 *   slot (6 bits) | incarnation (2 bits) | index (16 bits)   an agent, as in its reply address
 *   a slot that no engine has                                a sender that another engine has announced
 *
 * An agent's number is unique in the node, and stays when the agent is handed over (whereabouts.ts). A number
 * of the second kind means nothing to other engines until it is announced.
 *
 * Number 0 is the bus itself. A number is reused only when no queue holds a frame with it.
 */

import { Fifo } from '../../../lib/queues/fifo.js';
import { MAX_SENDER } from '../../../lib/wire/frame.js';
import { utf8 } from '../../../lib/wire/text.js';
import { senderAnnouncement } from '../../../lib/wire/writer.js';

/**
 * A freed number rests at least this long (ms), so that late replies do not reach the next agent that gets
 * it.
 */
const REST = 10_000;
const SPARE_INDEXES = 1024;
export const SENDERS_PER_ENGINE = 0xffff;
export const BUS_NAME = 'flowbus';

export class SenderId {
  readonly number: number;
  readonly text: string;
  /**
   * The engine that announced the sender, and its number there. A local agent has this engine's slot and
   * number.
   */
  readonly engine: number;
  readonly origin: number;
  /** A small number that is unique in this engine: the sender's bit in each `knownSenders`. */
  index: number;
  /** For a sender of another engine: how many paths know it by this number. */
  uses = 0;
  /** For an agent that took part in a handover: when its session here ended or left (monotonic ms). */
  leftAt: number | null = null;
  #announcement: Uint8Array | null = null;
  #bytes: Uint8Array | null = null;

  constructor(number: number, text: string, engine: number, origin: number, index: number) {
    this.number = number;
    this.text = text;
    this.engine = engine;
    this.origin = origin;
    this.index = index;
  }

  /** The text as UTF-8. */
  get bytes(): Uint8Array {
    this.#bytes ??= utf8(this.text);
    return this.#bytes;
  }

  /** Built on first use, because most agents are never announced. */
  get announcement(): Uint8Array {
    this.#announcement ??= senderAnnouncement(this.number, this.text);
    return this.#announcement;
  }
}

/** Hands out numbers from `first` on, and reuses each after it has rested. */
class Numbers {
  readonly #first: number;
  readonly #count: number;
  /** The returned numbers, oldest first. */
  readonly #resting = new Fifo<{ number: number; since: number }>();
  #given = 0;

  constructor(first: number, count: number) {
    this.#first = first;
    this.#count = count;
  }

  /** Returns -1 if no number is free. `rested` says whether a number returned at that time may be reused. */
  take(rested: (since: number) => boolean): number {
    const first = this.#resting.first();
    if (first !== undefined && rested(first.since)) {
      this.#resting.shift();
      return first.number;
    }
    return this.#given === this.#count ? -1 : this.#first + this.#given++;
  }

  hasGiven(number: number): boolean {
    return number >= this.#first && number < this.#first + this.#given;
  }

  giveBack(number: number, since: number): void {
    this.#resting.push({ number, since });
  }

  /** When the oldest resting number was returned. Null if none rests. */
  get next(): number | null {
    return this.#resting.first()?.since ?? null;
  }
}

interface EngineIdentity {
  readonly slot: number;
  readonly incarnation: number;
  /** The node's engine slots. The slots behind them number the senders of other engines. */
  readonly engines: number;
}

interface SenderHooks {
  /** The indexes were reassigned, so every `knownSenders` must be cleared. */
  forgetAll(): void;
  /** Whether a session that was handed over has the number. */
  hasMoved(number: number): boolean;
}

export class SenderIds {
  readonly bus: SenderId;
  readonly #slot: number;
  readonly #rest: number;
  readonly #own: Numbers;
  readonly #heard: Numbers;
  /** Indexed by the upper 8 bits of the number, then by the lower 16. */
  readonly #entries: (SenderId | undefined)[][] = [];
  /** No queue of this engine holds a frame older than this (monotonic ms, low 32 bits). */
  #settled = 0;
  /** How many indexes were handed out, and how many are in use. */
  #indexes = 1;
  #size = 1;
  readonly #hooks: SenderHooks;

  /** Tests pass a shorter `rest`. */
  constructor({ slot, incarnation, engines }: EngineIdentity, hooks: SenderHooks, rest = REST) {
    const family = ((slot << 2) | (incarnation & 3)) << 16;
    this.#slot = slot;
    this.#rest = rest;
    this.#own = new Numbers(family + 1, SENDERS_PER_ENGINE);
    this.#heard = new Numbers(engines << 18, MAX_SENDER + 1 - (engines << 18));
    this.#hooks = hooks;
    this.bus = new SenderId(0, BUS_NAME, slot, 0, 0);
  }

  find(number: number): SenderId | undefined {
    if (number === 0) return this.bus;
    return this.#entries[number >>> 16]?.[number & 0xffff];
  }

  /**
   * Numbers an agent of this engine. Returns null if all numbers are taken. `now`: monotonic ms, low 32 bits.
   */
  allot(text: string, now: number): SenderId | null {
    let number = this.#take(this.#own, now);
    // An agent that began on an earlier process of this shard may live on elsewhere.
    while (this.#hooks.hasMoved(number)) number = this.#take(this.#own, now);
    return number < 0 ? null : this.#put(new SenderId(number, text, this.#slot, number, this.#index()));
  }

  /**
   * Registers an agent that another shard hands over. Returns null while messages of an earlier agent with
   * this number may still be queued here.
   */
  adopt(number: number, text: string, now: number): SenderId | null {
    const known = this.find(number);
    if (known?.text === text) return known;
    if (known?.leftAt != null && !this.#hasRested(known.leftAt, now)) return null;
    return this.#put(new SenderId(number, text, this.#slot, number, this.#index()));
  }

  /** An agent that was handed over has ended. Its number is free again if this process gave it out. */
  giveBackMoved(number: number, now: number): void {
    if (this.#own.hasGiven(number)) this.#own.giveBack(number, now);
  }

  /** Numbers the sender that `engine` calls `origin`. Returns null if all numbers are taken. */
  learn(engine: number, origin: number, text: string, now: number): SenderId | null {
    const number = this.#take(this.#heard, now);
    return number < 0 ? null : this.#put(new SenderId(number, text, engine, origin, this.#index()));
  }

  giveBack(entry: SenderId, now: number): void {
    (entry.engine === this.#slot ? this.#own : this.#heard).giveBack(entry.number, now);
  }

  /** Called periodically. No frame that is queued for an agent here is older than `time`. */
  settled(time: number): void {
    this.#settled = time;
  }

  /** When the next number to be reused was freed, or null. Queued frames older than that block its reuse. */
  get awaited(): number | null {
    return this.#own.next;
  }

  #take(numbers: Numbers, now: number): number {
    return numbers.take((since) => this.#hasRested(since, now));
  }

  #hasRested(since: number, now: number): boolean {
    return (now - since) >>> 0 >= this.#rest && ((this.#settled - since) | 0) > 0;
  }

  #put(entry: SenderId): SenderId {
    const key = entry.number >>> 16;
    this.#entries[key] ??= [];
    const family = this.#entries[key];
    if (family[entry.number & 0xffff] === undefined) this.#size++;
    family[entry.number & 0xffff] = entry;
    return entry;
  }

  /**
   * Returns an unused index. Once most indexes are out of use, it reassigns them all. That keeps the bitmaps
   * short, at a small amortized cost.
   */
  #index(): number {
    if (this.#indexes < SPARE_INDEXES + 2 * this.#size) return this.#indexes++;
    this.#indexes = 1;
    for (const family of this.#entries) {
      for (const entry of family ?? []) if (entry !== undefined) entry.index = this.#indexes++;
    }
    this.#hooks.forgetAll();
    return this.#indexes++;
  }
}

/** The slot of the engine that gave an agent its number. */
export function firstEngineOf(number: number): number {
  return number >>> 18;
}
