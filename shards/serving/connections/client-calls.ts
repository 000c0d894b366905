/**
 * The task calls of one WebSocket that have no answer yet. Both protocols pass their calls through here. It bounds
 * them and their answers, and gives them back as input when the connection moves to another shard.
 */

import type { ErrorDetails } from '../../../lib/errors.js';
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { CountedMap } from '../../../lib/queues/counted-map.js';
import type { ReadCall, TaskCall } from '../../../lib/wire/calls/tasks.js';
import type { ClientCall, OnBehalf } from '../../../lib/wire/client-call.js';
import { isTaskCall } from '../../../lib/wire/compact-calls.js';
import { isServiceCall, type ServiceCall, type ServiceResult, waitOf } from '../../../lib/wire/service.js';
import type { ListCall, TaskAnswer, TaskPage, TaskRecord } from '../../../lib/wire/task.js';
import { type Reply, refuse, replyWith } from '../../live/control/task-query.js';
import type { Session } from '../../live/routing/session.js';
import { callForClient } from './asker-calls.js';
import type { ConnectionContext } from './context.js';
import { checkInspectedMailbox, inspectingRead, inspectorOf } from './inspection.js';
import type { WaitingMessage } from './moved-socket.js';
import { Owner } from './owner.js';
import { callService } from './service-calls.js';
import { callTask, type TaskClient, writePieces } from './task-calls.js';
import { listEarlierTurns, listTasksOrTurns, readTurn } from './turn-calls.js';

/** Reads and lists. An asker has one read open for each task that it follows. */
const MAX_READS = 16_384;
/** One step answers all reads of its task in one cycle, each with a copy. Lists count like the reads of one task. */
const MAX_READS_OF_TASK = 64;
/** Asks and events have a bound of their own, so that waiting reads never keep a worker from finishing. */
const MAX_WRITE_BYTES = 16 * 1024 * 1024;
/** For service calls that may wait, and again for the others. So waiting takes never hold up a renewal. */
const MAX_SERVICE_CALLS = 16_384;
/** The memory that a call takes beyond its own bytes. */
const CALL_OVERHEAD = 1024;
/**
 * A read is small and its answer may fill a frame, so pausing the input does not bound the answers. With this many
 * bytes unsent, reads fail instead. That leaves room for all other answers before the client counts as a slow reader.
 */
const MAX_UNSENT = 8 * 1024 * 1024;
/** With this many bytes unsent, a read with `follow` ends. The next one brings all that the follower has missed. */
const MAX_UNSENT_TO_FOLLOW = 1024 * 1024;

const UNHEARD: Reply = { answer: () => false, pieces: () => false, fail() {} };

/** The connection as its calls see it. */
export interface Door {
  /** Whether it still serves the session. */
  isOpen(): boolean;
  /** The bytes of answers that wait for the client. */
  unsent(): number;
  fail(code: ErrorCode, message: string, reference: number, details?: ErrorDetails): void;
}

export interface OpenCall {
  readonly call: ClientCall;
  readonly reference: number;
  /** Its bytes on the wire. */
  readonly size: number;
  /** See `TaskClient`. */
  readonly owesParts?: true;
  /**
   * Returns the call as the client sent it, but a read with the `after` of its latest answer. Null if it has used up an
   * upload, or the broker has made up a name.
   */
  readonly asInput: ((after: number | undefined) => WaitingMessage) | null;
  /** Returns the answer that the client has got, which may be shorter. */
  answer(answer: TaskAnswer): TaskAnswer;
  page(page: TaskPage): void;
  result(result: ServiceResult): void;
  pieces(packed: Uint8Array): void;
}

/** Pieces and `unfollow` get no answer. */
type AnsweredCall = OpenCall & { readonly call: TaskCall | ListCall | ServiceCall };

/** A call that has no last answer yet. It is a class, because closures for each call would be much garbage. */
class Pending implements Reply {
  readonly number: number;
  readonly open: AnsweredCall;
  readonly onEnd: (() => void) | undefined;
  /** Of its latest answer. */
  after: number | undefined = undefined;
  record: TaskRecord | undefined = undefined;
  readonly #calls: ClientCalls;

  constructor(calls: ClientCalls, number: number, open: AnsweredCall, onEnd: (() => void) | undefined) {
    this.#calls = calls;
    this.number = number;
    this.open = open;
    this.onEnd = onEnd;
  }

  answer(answer: TaskAnswer): boolean {
    return this.#calls.answer(this, answer);
  }

  pieces(packed: Uint8Array): boolean {
    return this.#calls.pieces(this, packed);
  }

  fail({ code, message, details }: FlowbusError): void {
    this.#calls.fail(this, code, message, details);
  }
}

export class ClientCalls {
  readonly #context: ConnectionContext;
  readonly #session: Session;
  readonly #door: Door;
  #ownerIfAny: Owner | undefined;
  /** By their number, which is the order of their arrival. */
  readonly #pending = new CountedMap<number, Pending>();
  /** By reference: the reads with `follow`. */
  readonly #following = new CountedMap<number, Pending>();
  #calls = 0;
  #reads = 0;
  readonly #readsOfTask = new Map<string, number>();
  #writeBytes = 0;
  readonly #serviceCalls = { waiting: 0, other: 0 };

  constructor(context: ConnectionContext, session: Session, door: Door) {
    this.#context = context;
    this.#session = session;
    this.#door = door;
  }

  get #owner(): Owner {
    this.#ownerIfAny ??= new Owner(this.#context, this.#session);
    return this.#ownerIfAny;
  }

  /** Passes a call on, and answers it later. `onEnd` hears when it has an outcome. Throws LIMIT_REACHED or FORBIDDEN. */
  start(open: OpenCall, onEnd?: () => void): void {
    const { call, owesParts, reference } = open;
    const session = this.#session;
    const name = call.as === undefined ? session.agent.agentId : this.#owner.check(call.as);
    const owner = call.as === undefined ? session.identity?.owner : undefined;
    const client = call.inspect
      ? inspectorOf(this.#context, session, call as ListCall | ReadCall)
      : { name, owner, rights: session.access?.rights, session, owesParts };
    if (call.call === 'pieces' || call.call === 'unfollow') {
      if (call.call === 'pieces') writePieces(this.#context, client, call);
      else this.#unfollow(client, reference);
      onEnd?.();
      return;
    }
    const pending = this.#admit(open as AnsweredCall, onEnd);
    const context = this.#context;
    if (!isTaskCall(call)) this.#callOther(client, call, pending);
    else if (call.call !== 'read') callForClient(context, client, call, pending);
    else if (call.turnOf) replyWith(readTurn(context, client, call.turnOf, call), pending);
    else if (call.inspect) callTask(context, client, inspectingRead(call), pending);
    else callTask(context, client, call.follow ? tagged(call, this.#tagOf(open)) : call, pending);
  }

  #callOther(client: TaskClient, call: (ListCall | ServiceCall) & OnBehalf, pending: Pending): void {
    const context = this.#context;
    const { open } = pending;
    const isDue = (): boolean => this.#mayAnswer(pending) && this.#close(pending);
    const fail = (error: unknown): void => refuse(pending, error);
    if (call.call === 'list') {
      const { turnOf } = call;
      const list = () =>
        turnOf ? listEarlierTurns(context, client, turnOf, call) : listTasksOrTurns(context, client, call);
      const listing =
        call.inspect && !turnOf ? checkInspectedMailbox(context, call.filter.to!).then(list) : list();
      listing.then((page) => isDue() && open.page(page), fail);
    } else callService(context, this.#session, client, call).then((got) => isDue() && open.result(got), fail);
  }

  #tagOf({ call, reference }: OpenCall): number {
    return call.as === undefined ? reference : this.#owner.tagOf(reference);
  }

  /**
   * Gives up the open calls for a handover. The new shard reads them as input and repeats them, so the client
   * notices nothing. A call that is unsafe to repeat keeps the session here, so none is open now.
   */
  takeAsInput(): WaitingMessage[] {
    const all = this.#pending
      .keys()
      .sort((a, b) => a - b)
      .map((number) => this.#pending.get(number)!);
    const input = all.map(({ open, after }) => open.asInput!(after));
    for (const pending of all) this.#close(pending);
    return input;
  }

  #unfollow(client: TaskClient, reference: number): void {
    const pending = this.#following.get(reference);
    if (pending === undefined) return;
    this.#close(pending);
    const { task, parent, run, as: name = client.name } = pending.open.call as ReadCall & OnBehalf;
    const [after, ends] = [Number.MAX_SAFE_INTEGER, this.#tagOf(pending.open)];
    callTask(this.#context, { ...client, name }, { call: 'read', task, parent, run, after, ends }, UNHEARD);
  }

  // The replies to a call, see `Pending`.

  answer(pending: Pending, answer: TaskAnswer): boolean {
    const { open } = pending;
    if (open.call.call === 'step' && open.call.kind === 'done') this.#session.tally.finished++;
    if (!this.#mayAnswer(pending)) return false;
    const isBehind = answer.more && this.#door.unsent() > MAX_UNSENT_TO_FOLLOW;
    const { more, after } = open.answer(isBehind ? { ...answer, more: undefined } : answer);
    pending.after = after;
    pending.record = answer.task;
    if (!more) this.#close(pending);
    return more === true;
  }

  pieces(pending: Pending, packed: Uint8Array): boolean {
    if (!this.#isAwaited(pending)) return false;
    if (this.#door.unsent() > MAX_UNSENT_TO_FOLLOW)
      return this.answer(pending, { task: pending.record!, steps: [], after: pending.after! });
    pending.open.pieces(packed);
    return true;
  }

  fail(pending: Pending, code: ErrorCode, message: string, details?: ErrorDetails): void {
    if (!this.#isAwaited(pending)) return;
    this.#close(pending);
    this.#door.fail(code, message, pending.open.reference, details);
  }

  #mayAnswer(pending: Pending): boolean {
    if (isRead(pending.open.call) && this.#door.unsent() > MAX_UNSENT)
      this.fail(pending, 'OVERLOADED', 'Too many answers wait for you. Repeat this call.');
    return this.#isAwaited(pending);
  }

  /** Whether the client still waits for the call here. */
  #isAwaited(pending: Pending): boolean {
    if (!this.#door.isOpen()) this.#close(pending);
    return this.#pending.get(pending.number) !== undefined;
  }

  #admit(open: AnsweredCall, onEnd: (() => void) | undefined): Pending {
    const { call } = open;
    if (isRead(call)) {
      if (this.#reads >= MAX_READS) throw limitReached(`${MAX_READS} reads`);
      if (this.#readsOfTask.get(taskOf(call)) === MAX_READS_OF_TASK)
        throw limitReached(`${MAX_READS_OF_TASK} ${call.call === 'list' ? 'lists' : 'reads of one task'}`);
    } else if (isServiceCall(call)) {
      if (this.#serviceCalls[kindOf(call)] >= MAX_SERVICE_CALLS)
        throw limitReached(`${MAX_SERVICE_CALLS} ${call.call} calls`);
    } else if (this.#writeBytes >= MAX_WRITE_BYTES)
      throw limitReached(`${MAX_WRITE_BYTES} bytes of new tasks and their events`);
    const pending = new Pending(this, ++this.#calls, open, onEnd);
    this.#pending.add(pending.number, pending);
    if (call.call === 'read' && call.follow) {
      this.#following.delete(open.reference);
      this.#following.add(open.reference, pending);
    }
    this.#count(open, 1);
    return pending;
  }

  #count({ call, size, asInput }: AnsweredCall, change: 1 | -1): void {
    if (asInput === null || !isSafeToRepeat(call)) this.#session.unfinished += change;
    if (isServiceCall(call)) {
      this.#serviceCalls[kindOf(call)] += change;
      return;
    }
    if (!isRead(call)) {
      this.#writeBytes += change * (size + CALL_OVERHEAD);
      return;
    }
    this.#reads += change;
    const task = taskOf(call);
    const reads = (this.#readsOfTask.get(task) ?? 0) + change;
    if (reads === 0) this.#readsOfTask.delete(task);
    else this.#readsOfTask.set(task, reads);
  }

  /** Returns false if the call was over already. */
  #close(pending: Pending): boolean {
    const { number, open, onEnd } = pending;
    if (this.#pending.get(number) === undefined) return false;
    this.#pending.delete(number);
    if (this.#following.get(open.reference) === pending) this.#following.delete(open.reference);
    this.#count(open, -1);
    onEnd?.();
    this.#context.exchange.cycle.open();
    return true;
  }
}

function tagged(call: ReadCall, tag: number): ReadCall {
  (call as { tag?: number }).tag = tag;
  return call;
}

function kindOf(call: ServiceCall): 'waiting' | 'other' {
  return waitOf(call) > 0 ? 'waiting' : 'other';
}

function isRead(call: ClientCall): call is ReadCall | ListCall {
  return call.call === 'read' || call.call === 'list';
}

function taskOf(call: ReadCall | ListCall): string {
  return call.call === 'read' ? call.task : '';
}

function isSafeToRepeat(call: ClientCall): boolean {
  return call.call !== 'step' || call.kind === 'begin' || (call.seq ?? call.token) !== undefined;
}

function limitReached(what: string): FlowbusError {
  return new FlowbusError('LIMIT_REACHED', `A connection may have ${what} open. Repeat this call later.`);
}
