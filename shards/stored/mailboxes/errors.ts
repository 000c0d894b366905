/** The errors for a call that a mailbox cannot serve now. Each says what holds it up. */
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import type { Home } from './home.js';

/** `why` is a sentence that says what holds the call up. */
export function unavailable(why: string): FlowbusError {
  return new FlowbusError('MAILBOX_UNAVAILABLE', `${why} Try again in a moment.`);
}

export function notServedHere(mailbox: string): FlowbusError {
  return unavailable(`The mailbox ${mailbox} is moving, or its shard is starting or stopping.`);
}

export function taskLeft({ id }: { readonly id: string }): FlowbusError {
  return unavailable(`The task ${id} was moved, archived or deleted during this call.`);
}

export function copyIsAway(mailbox: string): FlowbusError {
  return unavailable(
    `The mailbox ${mailbox} waits for its copy on another node. If that lasts, see "flowbus cluster".`,
  );
}

export function cannotStore(mailbox: string): FlowbusError {
  return unavailable(`The node of the mailbox ${mailbox} cannot store, so another node takes over.`);
}

/** The error for a message that the mailbox's writer has refused with this code. */
export function errorOfWrite(home: Home, code: ErrorCode): FlowbusError {
  const { notice, replica, role } = home;
  if (code === 'JOURNAL_FULL' && home.expectsTakeover) return cannotStore(notice.name);
  if (code === 'MAILBOX_FULL')
    return new FlowbusError(
      code,
      `The mailbox ${notice.name} is full. Try again when some of its tasks have ended, or raise mailboxSize and mailboxMessages.`,
    );
  if (code !== 'MAILBOX_UNAVAILABLE') return new FlowbusError(code);
  if (replica === null || role.isOutranked || role.isClosed) return notServedHere(notice.name);
  return replica.awaitsVote && notice.placement === undefined
    ? unavailable(`The mailbox ${notice.name} is new, and waits until a majority of the nodes knows it.`)
    : copyIsAway(notice.name);
}

export function fillsMemory({ notice }: Home): FlowbusError {
  return new FlowbusError(
    'MAILBOX_FULL',
    `The open tasks of ${notice.name} take its whole portion of the node's memory. Try again when some have ended, or give the node more memory.`,
  );
}

export function neverServed(mailbox: string): FlowbusError {
  return new FlowbusError(
    'NO_MAILBOX',
    `No agent has ever worked for ${mailbox}. Check the name, start a worker, or submit with waitForWorker.`,
  );
}
