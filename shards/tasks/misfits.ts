/** An input that fits no worker's schema says nothing about the health of the worker that fails it. */
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { jsonOf } from './messages.js';
import type { Task } from './task.js';

/** An SDK of 0.4.0 sends no `misfit`. It puts such a task off by one of these pauses (ms), and fails it in the end. */
const OLD_PAUSES: readonly number[] = [53, 101, 211, 503, 1009, 2003];

/** `job` is still leased to the worker that has failed the task. */
export function hasFailedAsMisfit({ home, steps }: Task, job: MailboxEntry): boolean {
  if (home.mailbox.isRefused(job)) return true;
  const step = steps.all.at(-3);
  return step?.kind === 'later' && OLD_PAUSES.includes(jsonOf<{ ms: number }>(step.entry).ms);
}
