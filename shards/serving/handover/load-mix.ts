/** Tells whether a shard's load is the task calls to one mailbox. A further shard would only slow those down. */
import { C } from '../../base/telemetry/counters.js';
import { MESSAGES_PER_CALL } from './affinity.js';
import { MajorityVote } from './majority-vote.js';

/** The fraction of the load from which a mailbox counts as all of it. */
const FRACTION = 0.9;
/** Each sample keeps this fraction of the earlier ones. Calls come in batches, so one sample alone would mislead. */
const KEPT = 0.9;
/**
 * A task call takes at most `call` ms of processor time, and V8 needs `compiling` ms once. Any more work comes from
 * something that is not counted here.
 */
const MOST_WORK = { call: 10, compiling: 200 };
/** A large message counts once more for each of these. */
const BYTES_PER_MESSAGE = 1024;

export class LoadMix {
  readonly #counters: Float64Array;
  /** By the name of their mailbox. */
  readonly #calls = new MajorityVote<string>();
  /** The rest of the load, in calls: its sum at the last sample, and its recent part. */
  #othersBefore: number;
  #others = 0;
  #callsToOtherNodes = 0;
  /** The recent processor time (ms). */
  #work = 0;

  constructor(counters: Float64Array) {
    this.#counters = counters;
    // A restarted shard goes on with the counters of its last process.
    this.#othersBefore = this.#sumOfOthers();
  }

  /** This shard has passed on or answered a call. Null stands for a mailbox on another node. */
  called(mailbox: string | null): void {
    // This shard only encodes such calls, and further shards can share that work.
    if (mailbox === null) this.#callsToOtherNodes++;
    else this.#calls.add(mailbox);
  }

  /** Call this at each sample of the event loop, with its processor time (ms). Is the recent load one mailbox? */
  sample(work: number): boolean {
    this.#work = this.#work * KEPT + work;
    const sum = this.#sumOfOthers();
    this.#others = this.#others * KEPT + sum - this.#othersBefore;
    this.#othersBefore = sum;
    const explained = MOST_WORK.compiling + MOST_WORK.call * this.#calls.total;
    const isOne = this.#work <= explained && this.#calls.hasFraction(FRACTION, this.#others);
    this.#calls.fade(KEPT);
    return isOne;
  }

  #sumOfOthers(): number {
    const counters = this.#counters;
    const messages = counters[C.publishesIn] + counters[C.linkFramesIn] + counters[C.deliveriesOut];
    const large = counters[C.publishBytesIn] / BYTES_PER_MESSAGE;
    return this.#callsToOtherNodes + (messages + large) / MESSAGES_PER_CALL;
  }
}
