/** Serves those who hold a link to a task. They have their own limits, so they cannot crowd out clients with tokens. */
import { createHash } from 'node:crypto';
import { FlowbusError } from '../../../../lib/errors.js';
import type { TaskCall } from '../../../../lib/wire/calls/tasks.js';
import { isEncrypted } from '../../../../lib/wire/encrypted.js';
import { standInOfBody } from '../../../../lib/wire/stand-in.js';
import { isComplete, TASK_MARGIN, type TaskEvent, type TaskEventKind } from '../../../../lib/wire/task.js';
import { type OpenShare, SHARE_AGENT } from '../../../live/control/queries/shares.js';
import type { Reply } from '../../../live/control/task-query.js';
import { bodyAsJson } from '../../../stored/payloads/json-content.js';
import { isWorking } from '../../../tasks/life/life.js';
import type { ConnectionContext } from '../context.js';
import { refuseAnswer } from '../open-question.js';
import { hasLostAccess, parseLink, queryLinks } from '../share-calls.js';
import { type AuthorisedCall, answer, answerEmpty } from './answer.js';
import { BodyReader } from './body.js';
import { comeBackHeaders, EVENT_STREAM, EventWriter, RETRY_FIELD } from './event-writer.js';
import { payloadOf } from './publish.js';
import { checkNames, flagOf, textOf } from './query.js';
import { TaskCaller } from './task-caller.js';
import { TaskEvents } from './task-events.js';
import { eventsCallOf, numberIn, Parameters } from './task-query.js';

/** Limits on concurrency, per shard. That of look-ups is low, because they need no valid link. */
const MAX_LOOKUPS = 64;
const MAX_REQUESTS = 2048;
const MAX_REQUESTS_PER_LINK = 256;
const MAX_ANSWER_BYTES = 16 * 1024;
/** A quiet stream notices this soon that its link has ended (ms). */
const RECHECK = 2000;
const HEARTBEAT = 15_000;
/** With `poll`, a response lasts this long, and the browser returns this soon while the task works (ms). */
const POLL_TIME = 100;
const POLL_PAUSE = 200;

const SHOWN_WITH_DATA: readonly TaskEventKind[] = ['text', 'progress', 'question', 'done'];
const SHOWN_BARE: readonly TaskEventKind[] = [
  'begin',
  'answer',
  'interrupted',
  'later',
  'retry',
  'failed',
  'cancelled',
];

type Link = OpenShare & ReturnType<typeof parseLink>;

export class ShareLinkRoutes {
  readonly #context: ConnectionContext;
  readonly #firstRevocations: (() => Promise<unknown>) | undefined;
  readonly #bodies = new BodyReader({});
  readonly #requestsByLink = new Map<string, number>();
  #requests = 0;
  #lookups = 0;

  constructor(context: ConnectionContext, firstRevocations: (() => Promise<unknown>) | undefined) {
    this.#context = context;
    this.#firstRevocations = firstRevocations;
  }

  async follow(call: AuthorisedCall): Promise<undefined> {
    try {
      await this.#stream(call);
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      if (!error.retriable || !call.req.headers.accept?.includes(EVENT_STREAM)) throw withoutDetails(error);
      answer(call, 200, EVENT_STREAM, RETRY_FIELD, comeBackHeaders(error.code));
    }
  }

  async answer(call: AuthorisedCall): Promise<object> {
    checkNames(call.query, ['question']);
    const given = new Parameters({ question: numberIn(textOf(call.query, 'question')) });
    const question = given.integer('question', 1, Number.MAX_SAFE_INTEGER);
    const { link, caller } = await this.#open(call);
    const small = Math.min(MAX_ANSWER_BYTES, this.#context.maxPayload - TASK_MARGIN);
    const reserve = (): never => {
      throw new FlowbusError(
        'PAYLOAD_TOO_LARGE',
        `An answer through a link may have ${small} bytes at most.`,
      );
    };
    const posted = await this.#bodies.read(call, { small, limit: Number.POSITIVE_INFINITY, reserve });
    const { payload: data, encoding } = payloadOf(call.req.headers['content-type'], posted);
    // The same answer again is a repeat, as after a double click.
    const token = createHash('sha256')
      .update(`${link.hash} ${question} ${encoding} `)
      .update(data)
      .digest('base64url');
    const body = { encoding, data };
    const event = { call: 'step', task: link.address, kind: 'answer', question, token, body } as const;
    const { isRepeat } = await caller
      .call(event)
      .catch((error: FlowbusError) => refuseAnswer(error, event, (read) => caller.call(read)));
    return { answered: question, duplicate: isRepeat };
  }

  async #stream(call: AuthorisedCall): Promise<void> {
    const { req, res, query } = call;
    checkNames(query, ['after', 'poll']);
    const isPoll = flagOf(query, 'poll');
    const { link, caller } = await this.#open(call);
    query.delete('poll');
    query.set('live', 'true');
    const { read, textEnd } = eventsCallOf({ ...call, rest: encodeURIComponent(link.address) });
    const first = await caller.read(read);
    // The status 204 tells an EventSource to stop reconnecting.
    if (first.steps.length === 0 && isComplete(first)) return answerEmpty(call, {});
    if (req.method === 'HEAD' || res.destroyed) return answer(call, 200, EVENT_STREAM, '');
    const writer = new EventWriter(call);
    const endPoll = (): void => {
      writer.end();
      caller.end(new FlowbusError('DISCONNECTED'));
    };
    const heartbeat = setInterval(() => writer.beat(null), HEARTBEAT).unref();
    const pollEnd = isPoll ? setTimeout(endPoll, POLL_TIME) : undefined;
    res.once('close', () => {
      writer.close();
      clearInterval(heartbeat);
      clearTimeout(pollEnd);
    });
    const { state, question } = first.task;
    const { canAnswer, expiresAt } = link;
    writer.begin();
    if (isPoll && isWorking(first.task)) res.write(`retry: ${POLL_PAUSE}\n\n`);
    writer.write(JSON.stringify({ state, question, canAnswer, expiresAt }), 'link', null);
    await new TaskEvents(writer, read, textEnd, publicEvent).write(caller, first);
  }

  async #open(call: AuthorisedCall): Promise<{ link: Link; caller: TaskCaller }> {
    const link = await this.#lookUp(call.rest);
    const { hash } = link;
    if (call.res.destroyed) throw new FlowbusError('DISCONNECTED');
    if (this.#requests >= MAX_REQUESTS || (this.#requestsByLink.get(hash) ?? 0) >= MAX_REQUESTS_PER_LINK)
      throw new FlowbusError('LIMIT_REACHED', 'Too many requests through links are open. Try again later.');
    this.#count(hash, 1);
    call.res.once('close', () => this.#count(hash, -1));
    return {
      link,
      caller: new TaskCaller(this.#context, call, (sent, reply) => this.#send(link, sent, reply)),
    };
  }

  async #lookUp(key: string): Promise<Link> {
    const { hash, mailbox } = parseLink(key);
    if (this.#lookups >= MAX_LOOKUPS) throw new FlowbusError('OVERLOADED');
    this.#lookups++;
    try {
      await Promise.all([this.#firstRevocations?.(), this.#context.guard.awaitedFile]);
      return { ...(await queryLinks(this.#context, mailbox, { action: 'open', hash }))!, hash, mailbox };
    } catch (error) {
      throw error instanceof FlowbusError ? withoutDetails(error) : error;
    } finally {
      this.#lookups--;
    }
  }

  #count(hash: string, change: 1 | -1): void {
    const count = (this.#requestsByLink.get(hash) ?? 0) + change;
    this.#requests += change;
    if (count === 0) this.#requestsByLink.delete(hash);
    else this.#requestsByLink.set(hash, count);
  }

  /** The home checks the link before each reply, and this checks its maker. */
  #send({ hash, mailbox, maker }: Link, call: TaskCall, reply: Reply): void {
    const context = this.#context;
    const mayGoOn = (): boolean => {
      const isRefused = hasLostAccess(context, maker);
      if (!isRefused && !context.sessions.isPaused) return true;
      reply.fail(new FlowbusError(isRefused ? 'UNKNOWN_LINK' : 'SHUTTING_DOWN'));
      return false;
    };
    if (!mayGoOn()) return;
    const caller = {
      name: SHARE_AGENT,
      link: hash,
      admin: call.call === 'read' ? 'read' : 'change',
    } as const;
    const sent = call.call === 'read' && call.follow ? { ...call, wait: RECHECK } : call;
    context.taskRouter.call(
      { mailbox, caller, call: sent, room: context.maxPayload },
      {
        answer: (given) => mayGoOn() && reply.answer(given),
        pieces: (packed) => mayGoOn() && reply.pieces(packed),
        fail: (error) => reply.fail(withoutDetails(error)),
      },
    );
  }
}

/** Drops the message, which may name tasks, agents or nodes, unless it concerns only the request. */
function withoutDetails(error: FlowbusError): FlowbusError {
  if (error.code === 'NO_QUESTION')
    return new FlowbusError(error.code, "The link's question is not open now.");
  return error.code === 'FORBIDDEN' || error.code === 'BAD_OPTION' ? error : new FlowbusError(error.code);
}

/** Names each field and kind that a link shows, so that a new one stays private. */
function publicEvent(event: TaskEvent): object | null {
  const { n, kind, at, gap, anew } = event;
  if (!SHOWN_WITH_DATA.includes(kind)) return SHOWN_BARE.includes(kind) ? { n, kind, at, anew } : null;
  if (isEncrypted(event.encoding, event.data)) return { n, kind, at, omitted: 'encrypted' };
  if (standInOfBody(event)?.address !== undefined) return { n, kind, at, omitted: 'too large' };
  const { data, encoding } = bodyAsJson(event, '');
  return { n, kind, at, data, encoding, gap };
}
