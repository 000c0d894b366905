/**
 * A home that is cut off may not know yet that another has taken its place. An answer that has waited for a write is
 * proof that none has. The other answers about tasks, share links, schedules and removals wait here until a majority
 * has confirmed the home.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { TaskAnswer } from '../../../lib/wire/task.js';
import type { Reply } from '../../live/control/task-query.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { isDone } from './life.js';

function unconfirmed({ notice }: Home): FlowbusError {
  return new FlowbusError(
    'MAILBOX_UNAVAILABLE',
    `The node of ${notice.name} reaches neither its copy nor its witness. Try again.`,
  );
}

/** For the queries about share links, schedules and removals, before they read or change anything. */
export async function confirmHome(home: Home): Promise<void> {
  if (!(await new Promise((resolve) => home.confirm(resolve)))) throw unconfirmed(home);
}

export class ConfirmingReply implements Reply {
  readonly #home: Home;
  readonly #isRead: boolean;
  readonly #reply: Reply;

  constructor(home: Home, isRead: boolean, reply: Reply) {
    this.#home = home;
    this.#isRead = isRead;
    this.#reply = reply;
  }

  answer(answer: TaskAnswer): boolean {
    // A task that is done never changes. A read that stays open does not claim that nothing follows.
    const mayBeOutdated = (this.#isRead || answer.isRepeat) && !isDone(answer.task) && !answer.more;
    if (!mayBeOutdated) return this.#reply.answer(answer);
    this.#whenConfirmed(() => this.#reply.answer(answer));
    return false;
  }

  pieces(packed: Uint8Array): boolean | 'later' {
    return this.#reply.pieces(packed);
  }

  fail(error: FlowbusError): void {
    if (error.code === 'MAILBOX_UNAVAILABLE') this.#reply.fail(error);
    else this.#whenConfirmed(() => this.#reply.fail(error));
  }

  #whenConfirmed(send: () => void): void {
    this.#home.confirm((isCurrent) => {
      if (isCurrent) send();
      else this.#reply.fail(unconfirmed(this.#home));
    });
  }
}
