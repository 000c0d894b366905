/** A call on its way to the home of a task. */
import { FlowbusError } from '../../../lib/errors.js';
import type { TaskCall } from '../../../lib/wire/calls/tasks.js';
import type { Sticky } from '../../../lib/wire/sticky.js';
import type { PiecesCall, TaskAnswer } from '../../../lib/wire/task.js';
import type { ByModel } from '../../../lib/wire/usage.js';

/** What a subtask knows of the tasks above it. See tasks/spending/accounts.ts. */
export interface Lineage {
  /** The address of the nearest one that keeps an account, unless that is its parent. */
  readonly account?: string | undefined;
  readonly hasBudget?: true | undefined;
  /** The asker of the root, whose turns the subtask uses. */
  readonly asker?: string | undefined;
}

/** The running total of the model calls that the task with the address `of` has made itself. */
export interface Tally {
  readonly of: string;
  readonly models: ByModel;
  /** The part of `models` that the task's named budget has counted. */
  readonly settled?: ByModel | undefined;
}

export interface Charge {
  readonly tally: Tally;
  /** Its task is about to call a model, or is about to be created. A budget may refuse that. */
  readonly wants?: 'call' | 'subtask' | undefined;
}

/** The door vouches for all of this. */
export interface Caller {
  readonly name: string;
  /** The owner of the caller's ids, if nobody has chosen `name`. See `ownerFor`. */
  readonly owner?: string | undefined;
  /** Its right to the tasks of others in this mailbox. */
  readonly admin?: 'read' | 'change' | undefined;
  /** The hash of the share link through which the call comes. */
  readonly link?: string | undefined;
  /** The home of this task makes the call. `round` counts how often the task was run again. */
  readonly parent?: {
    readonly address: string;
    readonly depth: number;
    readonly round?: number | undefined;
    readonly isDurable?: true | undefined;
    readonly createdAt?: number | undefined;
    readonly lineage?: Lineage | undefined;
  };
  /** Selects the command `chargeAccount`. */
  readonly charge?: Charge | undefined;
  /** Selects `wakeParent`: these subtasks have ended, or ask a question. */
  readonly news?: readonly string[] | undefined;
  /** Selects `watchSubtask`. */
  readonly awaits?: true | undefined;
  /** Selects `resumeSubtask`. */
  readonly resumes?: true | undefined;
  /** How many of the parent's latest retries in a row have only ended a stop. */
  readonly resumptions?: number | undefined;
  /** The parent's latest retry has these options, so a subtask that runs again with it gets them too. */
  readonly failedSteps?: true | undefined;
  readonly elsewhere?: true | undefined;
  /** The host that the subtask inherits. */
  readonly sticky?: Sticky | undefined;
  /** The parent cancels because its deadline has passed. */
  readonly isLate?: true | undefined;
  /** The parent cancels because it has failed with this message of a budget. A subtask at work refuses that. */
  readonly overBudget?: string | undefined;
  /** Emergency mode at the door refuses this ask, unless the task exists. Only the home knows that. */
  readonly isShutOut?: true | undefined;
  /** The parent submits a clean-up, which gets this address. */
  readonly cleanUp?: string | undefined;
  /** The parent submits a subtask whose id has stood for another payload, and which gets this address. */
  readonly address?: string | undefined;
}

export interface TaskQuery<Data = Uint8Array> {
  readonly mailbox: string;
  readonly caller: Caller;
  readonly call: TaskCall<Data>;
  /** The size of the caller's frames. */
  readonly room: number;
}

export interface PiecesQuery<Data = Uint8Array> extends Pick<TaskQuery, 'mailbox' | 'caller'> {
  readonly call: PiecesCall<Data>;
}

/**
 * Gets what a home says to one call: an answer or a failure. After an answer with `more`, further answers and pieces
 * follow for as long as these methods return true. They may be called before the call returns, and must not throw.
 */
export interface Reply {
  answer(answer: TaskAnswer): boolean;
  /**
   * The bytes are valid only during the call, see lib/wire/pieces.ts. `later` means that the link is full, so the home
   * must offer them again.
   */
  pieces(packed: Uint8Array): boolean | 'later';
  fail(error: FlowbusError): void;
}

export function replyWith(work: Promise<TaskAnswer>, reply: Reply): void {
  work.then(
    (answer) => reply.answer(answer),
    (error: unknown) => refuse(reply, error),
  );
}

/** Any error but a `FlowbusError` is a fault of the broker, and is thrown again. */
export function refuse(reply: Pick<Reply, 'fail'>, error: unknown): void {
  if (!(error instanceof FlowbusError)) throw error;
  reply.fail(error);
}

/** For work whose refusal nobody needs to hear. */
export function ignoreRefusal(error: unknown): undefined {
  if (!(error instanceof FlowbusError)) throw error;
}
