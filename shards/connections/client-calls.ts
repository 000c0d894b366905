/**
 * The task calls of one WebSocket that have no answer yet. Both protocols pass their calls through here. It bounds
 * them and their answers, and gives them back as input when the connection moves to another shard.
 */

import { type ErrorCode, FlowbusError } from '../../lib/errors.js';
import type { ListCall, ReadCall, TaskAnswer, TaskCall, TaskPage } from '../../lib/wire/task.js';
import type { Session } from '../routing/session.js';
import { clientOfSession } from './client-of.js';
import type { ConnectionContext } from './context.js';
import type { WaitingMessage } from './moved-socket.js';
import { callTask, listTasks } from './task-calls.js';

/** Reads and lists. An asker has one read open for each task that it follows. */
const MAX_READS = 16_384;
/** One step answers all reads of its task in one turn, each with a copy. Lists count like the reads of one task. */
const MAX_READS_OF_TASK = 64;
/** Asks and steps have a bound of their own, so that waiting reads never keep a worker from finishing. */
const MAX_WRITE_BYTES = 16 * 1024 * 1024;
/** The memory that a call takes beyond its own bytes. */
const CALL_OVERHEAD = 1024;
/**
 * A read is small and its answer may fill a frame, so pausing the input does not bound the answers. With this many
 * bytes unsent, reads fail instead. That leaves room for all other answers before the client counts as a slow reader.
 */
const MAX_UNSENT = 8 * 1024 * 1024;

/** The connection as its calls see it. */
export interface Door {
  /** Whether it still serves the session. */
  isOpen(): boolean;
  /** The bytes of answers that wait for the client. */
  unsent(): number;
  fail(code: ErrorCode, message: string, reference: number): void;
}

export interface OpenCall {
  readonly call: TaskCall | ListCall;
  readonly reference: number;
  /** Its bytes on the wire. */
  readonly size: number;
  /** See `TaskClient`. */
  readonly owesParts?: true;
  /** Returns the call as the client sent it. Null if it has used up an upload, or the broker has made up a name. */
  readonly asInput: (() => WaitingMessage) | null;
  answer(answer: TaskAnswer | TaskPage): void;
}

export class ClientCalls {
  readonly #context: ConnectionContext;
  readonly #session: Session;
  readonly #door: Door;
  /** In the order of their arrival. */
  readonly #open = new Set<OpenCall>();
  #reads = 0;
  readonly #readsOfTask = new Map<string, number>();
  #writeBytes = 0;

  constructor(context: ConnectionContext, session: Session, door: Door) {
    this.#context = context;
    this.#session = session;
    this.#door = door;
  }

  /** Passes a call on, and answers it later. `onEnd` hears when it has an outcome. Throws LIMIT_REACHED. */
  start(open: OpenCall, onEnd?: () => void): void {
    const { call, owesParts } = open;
    const session = this.#session;
    this.#admit(open);
    const { name, rights } = clientOfSession(session);
    const client = { name, rights, session, owesParts };
    const work: Promise<TaskAnswer | TaskPage> =
      call.call === 'list' ? listTasks(this.#context, client, call) : callTask(this.#context, client, call);
    if (open.asInput === null || !isSafeToRepeat(call)) session.stayUntil(work);
    if (onEnd !== undefined) work.then(onEnd, onEnd);
    work.then(
      (answer) => {
        if (!this.#close(open)) return;
        if (!isRead(call) || this.#door.unsent() <= MAX_UNSENT) open.answer(answer);
        else
          this.#door.fail('OVERLOADED', 'Too many answers wait for you. Repeat this call.', open.reference);
      },
      (error: unknown) => {
        if (!(error instanceof FlowbusError)) throw error;
        if (this.#close(open)) this.#door.fail(error.code, error.message, open.reference);
      },
    );
  }

  /**
   * Gives up the open calls for a handover. The new shard reads them as input and repeats them, so the client
   * notices nothing. A call that is unsafe to repeat keeps the session here, so none is open now.
   */
  takeAsInput(): WaitingMessage[] {
    const input = [...this.#open].map(({ asInput }) => asInput!());
    this.#open.clear();
    return input;
  }

  #admit(open: OpenCall): void {
    const { call } = open;
    if (isRead(call)) {
      if (this.#reads >= MAX_READS) throw limitReached(`${MAX_READS} reads`);
      if (this.#readsOfTask.get(taskOf(call)) === MAX_READS_OF_TASK)
        throw limitReached(`${MAX_READS_OF_TASK} ${call.call === 'list' ? 'lists' : 'reads of one task'}`);
    } else if (this.#writeBytes >= MAX_WRITE_BYTES)
      throw limitReached(`${MAX_WRITE_BYTES} bytes of asks and steps`);
    this.#open.add(open);
    this.#count(open, 1);
  }

  #count({ call, size }: OpenCall, change: 1 | -1): void {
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

  /** Returns whether the client still waits for the answer here. */
  #close(open: OpenCall): boolean {
    if (!this.#open.delete(open)) return false;
    this.#count(open, -1);
    this.#context.exchange.tick();
    return this.#door.isOpen();
  }
}

function isRead(call: TaskCall | ListCall): call is ReadCall | ListCall {
  return call.call === 'read' || call.call === 'list';
}

function taskOf(call: ReadCall | ListCall): string {
  return call.call === 'read' ? call.task : '';
}

function isSafeToRepeat(call: TaskCall | ListCall): boolean {
  return call.call !== 'step' || call.kind === 'begin' || (call.seq ?? call.token) !== undefined;
}

function limitReached(what: string): FlowbusError {
  return new FlowbusError('LIMIT_REACHED', `A connection may have ${what} open. Repeat this call later.`);
}
