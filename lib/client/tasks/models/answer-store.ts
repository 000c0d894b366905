/** Stores the answers of models as checkpoints, and gives them back in a replay. */
import { FORGET, MODEL } from '../../../wire/checkpoint-names.js';
import type { Step } from '../../../wire/task.js';
import { toHex } from '../../../wire/text.js';
import type { CallUsage } from '../../../wire/usage.js';
import { joined } from '../../payloads/packing.js';
import type { AnswerLog } from '../durable/answer-log.js';
import type { Durable } from '../durable/durable.js';
import type { Host } from '../durable/host.js';
import { asStream, canStream } from './as-stream.js';
import { ChangedCalls, type Verdict } from './changed-calls.js';
import { keyOf, ON_QUESTION, type Outline, outlineOf } from './outline.js';
import { repeatOutage } from './refusals.js';
import type { Identity, ModelRequest } from './request.js';
import { RequestHasher } from './request-hasher.js';
import {
  callsTool,
  decodeAnswer,
  encodeAnswer,
  type Origin,
  requestOf,
  toolsCalledIn,
} from './stored-answer.js';

/** An answer names at most so many requests that have none. */
const MAX_UNANSWERED = 64;

export class AnswerStore {
  /** Whether a call was sent although answers of earlier runs lay ahead. */
  hasSkipped = false;
  readonly #attempt: Host;
  readonly #durable: Durable;
  readonly #log: AnswerLog;
  readonly #changed: ChangedCalls;
  readonly #hasher = new RequestHasher();
  readonly #taken = new Set<string>();
  /** By name: the calls that are under way. */
  readonly #sent = new Map<string, Pick<Origin, 'outline' | 'steps' | 'replaces'>>();
  /** By name: what each call adds to the `unanswered` of other answers. */
  readonly #unanswered = new Map<string, Origin['unanswered']>();

  constructor(attempt: Host, durable: Durable) {
    this.#attempt = attempt;
    this.#durable = durable;
    this.#log = durable.replay.modelAnswers;
    this.#changed = new ChangedCalls(attempt, durable);
  }

  get #step(): string {
    return this.#durable.scopes.steps.at(-1)?.step ?? '';
  }

  /**
   * Reserves a checkpoint name: a hash of the request, and a number that tells equal requests apart. The hash includes
   * the enclosing step, because a replay skips finished steps and their requests.
   */
  async takeName({ target, body }: Identity): Promise<string> {
    const { encryption } = this.#attempt;
    const digest = await this.#hasher.digest(`${this.#step}\n${target}\n`, body);
    // An answer may have been stored before the rotation of a key.
    const stems = Array.from({ length: encryption.countKeys() || 1 }, (_, key) =>
      toHex(encryption.disguise(digest, key), 0, 16),
    );
    for (let n = 0; ; n++) {
      const names = stems.map((stem) => `${MODEL}${stem}-${n}`);
      if (names.some((name) => this.#taken.has(name))) continue;
      const name = names.find((one) => this.has(one)) ?? names[0];
      this.#taken.add(name);
      return name;
    }
  }

  has(name: string): boolean {
    return this.#log.find(name) !== undefined;
  }

  /** Lets the retry of a failed call use the same name. A replay sends the request only once, and looks there. */
  failed(name: string, outage: number): void {
    this.#taken.delete(name);
    const sent = this.#sent.get(name);
    this.#sent.delete(name);
    if (sent === undefined || outage === 0) return;
    this.#metOutage(name, sent.outline, outage);
    this.#durable.bookkeeping.outages.set(name, ['outage', keyOf(sent.outline), outage]);
  }

  #metOutage(name: string, outline: Outline, status: number): void {
    this.#unanswered.set(name, { [requestOf(name)]: status, [keyOf(outline)]: status });
  }

  /** Null if the call must be sent. `request` is read only if no answer has this name. Rejects with REPLAY_DIVERGED. */
  replay(name: string, request: () => ModelRequest, byPosition: boolean): Promise<Response | null> {
    const durable = this.#durable;
    const log = this.#log;
    return durable.idleness.work(async () => {
      const stored = log.find(name);
      if (stored !== undefined) {
        if (!log.unused.delete(stored))
          throw durable.stops.diverge(stored, 'Two calls have asked for the same stored answer.');
        durable.guard.doubts.delete(stored);
        return this.#respond(stored, stored.checkpoint!.name === name ? undefined : request());
      }
      const isInHook = durable.scopes.around.at(-1)?.step === null;
      const now = outlineOf(request(), isInHook ? ON_QUESTION : this.#step);
      const verdict: Verdict =
        log.unused.size + log.outages.size === 0
          ? { replaces: [] }
          : await this.#changed.judge(name, now, byPosition);
      if ('failsWith' in verdict) {
        this.#metOutage(name, now.outline, verdict.failsWith);
        return repeatOutage(verdict.failsWith);
      }
      if ('reuses' in verdict) {
        log.reuse(name, verdict.reuses);
        return this.#respond(verdict.reuses, request());
      }
      await durable.beforeNew();
      this.hasSkipped ||= verdict.skipsAnswer === true;
      this.#sent.set(name, { outline: now.outline, steps: durable.scopes.names, replaces: verdict.replaces });
      this.#unanswered.set(name, { [requestOf(name)]: 0 });
      durable.bookkeeping.outages.delete(name);
      return null;
    });
  }

  /** `changed` is the request, unless it is the one that the answer was stored for. */
  async #respond(step: Step, changed: ModelRequest | undefined): Promise<Response> {
    const durable = this.#durable;
    const load = async (): Promise<Response> => {
      const stored = decodeAnswer((await this.#attempt.contentOf(step)).payload);
      const whole = { type: stored.type, body: await stored.body() };
      const streams = changed && stored.origin && canStream(stored.origin.outline.format, changed.format);
      const { type, body } = streams ? asStream(changed.format, whole.body) : whole;
      return new Response(body as BodyInit, { headers: { 'content-type': type } });
    };
    durable.idleness.replayCost++;
    const response = await durable.order.fetching(load()).catch((error) => {
      // The client may repeat the call.
      this.#log.unused.add(step);
      throw error;
    });
    await durable.order.turn(step.n);
    this.#log.replayed(step);
    durable.replay.passedCheckpoint(step);
    const { recoveries } = durable.replay;
    if (recoveries.isOnOldPath(step.n)) durable.bookkeeping.note(['kept', step.n]);
    recoveries.succeeded(step.checkpoint!.name, durable.scopes, step.n);
    return response;
  }

  /** Resolves when the answer is safe. `onQueued` is called once its usage is on the way. */
  async put(
    name: string,
    type: string,
    chunks: Uint8Array[],
    usage: CallUsage,
    onQueued: () => void,
  ): Promise<void> {
    const body = joined(chunks);
    const sent = this.#sent.get(name)!;
    this.#sent.delete(name);
    const others = [...this.#unanswered].filter(([other]) => other !== name).slice(-MAX_UNANSWERED);
    const unanswered = Object.assign({}, ...others.map(([, statuses]) => statuses));
    const value = await encodeAnswer(type, body, {
      ...sent,
      callsTool: callsTool(body),
      called: toolsCalledIn(body, sent.outline),
      unanswered,
    });
    this.#unanswered.delete(name);
    this.#attempt.end.throwIfFired();
    const stored = this.#durable.store({ name, ms: usage.ms!, midText: true }, value, usage);
    onQueued();
    await stored;
    this.#log.excuse();
    this.#durable.idleness.replayCost++;
  }

  /** The handler has failed. See `AnswerLog.blamed`. */
  async forgetBlamed(): Promise<void> {
    const { blamed } = this.#log;
    if (blamed.length > 0 && !this.#durable.stops.hasStopped)
      await this.#durable.bookkeeping.store(FORGET, blamed);
  }
}
