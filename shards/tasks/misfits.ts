/** An input that fits no worker's schema says nothing about the health of the worker that fails it. */
import { MISFIT_PAUSES } from '../../lib/wire/misfits.js';
import { jsonOf } from './messages.js';
import type { Task } from './task.js';

/** Whether a failed task's last steps are a misfit's `later`, `begin` and `failed`. Its error may be encrypted. */
export function hasFailedAsMisfit({ steps }: Task): boolean {
  const step = steps.all.at(-3);
  return step?.kind === 'later' && MISFIT_PAUSES.includes(jsonOf<{ ms: number }>(step.entry).ms);
}
