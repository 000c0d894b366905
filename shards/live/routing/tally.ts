/**
 * The figures of one session for `GET /v1/activity`. Counting allocates nothing. Times are the exchange's `now`,
 * which all engines of a node share.
 */
import type { Handlers } from '../../../lib/telemetry/activity.js';
import { AGENT_PREFIX, REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { crc32 } from '../../../lib/wire/checksum.js';
import type { HandlersReport } from '../../../lib/wire/checkup.js';
import {
  Extension,
  endOfExtension,
  findExtension,
  ReplyNote,
  readTimeToLive,
} from '../../../lib/wire/extensions.js';
import {
  Flag,
  HEADER_SIZE,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_TOPIC_LENGTH,
  readU32,
} from '../../../lib/wire/frame.js';
import { equals, utf8 } from '../../../lib/wire/text.js';
import { OwedReplies } from './owed-replies.js';
import type { Run } from './run.js';

/** A requester is assumed to wait this long if its request has no time to live (ms). */
const USUAL_WAIT = 60_000;

const REPLY_ADDRESS = utf8(REPLY_PREFIX);
const NO_REPLY_YET = utf8(ReplyNote.unanswered);

/** The part that moves with a session to another shard. */
export type TallyState = Pick<
  Tally,
  'sent' | 'jobs' | 'finished' | 'shed' | 'owesSince' | 'handlers' | 'warnAfter' | 'hangsOnJob'
> & { readonly owed: Int32Array | null };

export class Tally {
  sent = 0;
  jobs = 0;
  /** Acks, done tasks, replies, and reports of handled live messages. */
  finished = 0;
  shed = 0;
  /** Null until the first request, because most agents never get one. */
  #owed: OwedReplies | null = null;
  /** The time of the first request since the last reply, or 0. */
  owesSince = 0;
  /** When the open checkup was sent, on the exchange's `clock`. 0 while none is open. */
  checkedAt = 0;
  roundTrip: number | null = null;
  handlers: Handlers | null = null;
  /** From the agent's last report. `warnAfter` is 0 before the first. */
  warnAfter = 0;
  hangsOnJob = false;
  /** The agent has warned of a hanging handler, and the log has not named it yet. */
  hasWarned = false;

  /** The agent has published a run. */
  published(run: Run): void {
    this.sent += run.frames;
    if (this.#owed === null || !run.topic.startsWith(REPLY_PREFIX) || isNoReplyYet(run)) return;
    const topic = run.start + HEADER_SIZE;
    this.#owed.answer(hashOf(run, topic, topic + run.bytes[run.start + OFFSET_TOPIC_LENGTH]));
    this.owesSince = 0;
    this.finished++;
  }

  /** A run with a reply address is queued for the agent. A mere subscriber of its topic owes no reply. */
  asked(run: Run, now: number): void {
    const { topic, bytes, start, end } = run;
    if (!topic.startsWith(AGENT_PREFIX)) return;
    // A reply to any other address looks like an ordinary message.
    const replyTo = findExtension(bytes, start, end, Extension.replyTo);
    if (!equals(REPLY_ADDRESS, bytes, replyTo, replyTo + REPLY_ADDRESS.length)) return;
    this.#owed ??= new OwedReplies();
    if (this.owesSince === 0 || !this.#owed.isAwaited(now)) this.owesSince = now;
    const ttl = readTimeToLive(bytes, start);
    const hash = hashOf(run, replyTo, endOfExtension(bytes, replyTo));
    this.#owed.add(hash, now, Number.isFinite(ttl) ? ttl : USUAL_WAIT);
  }

  unanswered(now: number): number {
    return this.#owed?.count(now) ?? 0;
  }

  unansweredFor(now: number): number {
    return this.unanswered(now) === 0 || this.owesSince === 0 ? 0 : (now - this.owesSince) >>> 0;
  }

  /** The agent has answered a ping or a checkup. */
  answered(clock: number): void {
    if (this.checkedAt === 0) return;
    this.roundTrip = Math.round((clock - this.checkedAt) * 100) / 100;
    this.checkedAt = 0;
  }

  reported(report: HandlersReport, clock: number): void {
    const { handlers, warnAfter, hangsOnJob, isWarning, hasFinishedLive } = report;
    if (hasFinishedLive) this.finished++;
    this.handlers = handlers;
    this.warnAfter = warnAfter;
    this.hangsOnJob = hangsOnJob;
    if (isWarning) this.hasWarned = true;
    else this.answered(clock);
    if (handlers.running === 0) this.hasWarned = false;
  }

  state(): TallyState {
    const { sent, jobs, finished, shed, owesSince, handlers, warnAfter, hangsOnJob } = this;
    return {
      sent,
      jobs,
      finished,
      shed,
      owesSince,
      handlers,
      warnAfter,
      hangsOnJob,
      owed: this.#owed?.state() ?? null,
    };
  }

  /** Adds the figures of the old shard. Messages may have come here during the handover. */
  takeOver(state: TallyState): void {
    const { sent, jobs, finished, shed, owesSince, handlers, warnAfter, hangsOnJob, owed } = state;
    this.sent += sent;
    this.jobs += jobs;
    this.finished += finished;
    this.shed += shed;
    this.owesSince = owesSince || this.owesSince;
    this.handlers = handlers;
    this.warnAfter = warnAfter;
    this.hangsOnJob = hangsOnJob;
    if (owed === null) return;
    this.#owed ??= new OwedReplies();
    this.#owed.addAll(owed);
  }
}

/** A request and its reply have the same correlation, and the same reply address `bytes[from, to)`. */
function hashOf({ bytes, start, end }: Run, from: number, to: number): number {
  const hash = crc32(bytes, from, to, 0);
  const correlation = findExtension(bytes, start, end, Extension.correlation);
  return (correlation < 0 ? hash : crc32(bytes, correlation, endOfExtension(bytes, correlation), hash)) | 0;
}

/** The SDK sends this empty note when a listener has ended without a reply. */
function isNoReplyYet({ bytes, start, end, flags }: Run): boolean {
  if ((flags & Flag.extensions) === 0 || readU32(bytes, start + OFFSET_PAYLOAD_SIZE) !== 0) return false;
  const headers = findExtension(bytes, start, end, Extension.headers);
  if (headers < 0) return false;
  const last = endOfExtension(bytes, headers);
  return equals(NO_REPLY_YET, bytes, last - NO_REPLY_YET.length, last);
}
