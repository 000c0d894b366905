/** Shows usage and budgets, in the command line and the dashboard. Browsers load this file. */
import type { TaskRecord } from '../wire/task.js';
import type { CallUsage, ModelUsage } from '../wire/usage.js';
import { counted, exactly, showDuration } from './format.js';

/** Such as "360 tokens in 3 calls (300 input, 60 output)". */
export function showUsage(usage: ModelUsage): string {
  const { calls, input, output, estimated } = usage;
  const guess = estimated > 0 ? `, ${exactly(estimated)} of them estimated` : '';
  return `${counted(input + output, 'token')} in ${counted(calls, 'call')} (${exactly(input)} input, ${exactly(output)} output${showParts(usage)}${guess})`;
}

export function showCall(usage: CallUsage): string {
  const { model, input, output, estimated, ms } = usage;
  const tokens = `${exactly(input)} input and ${exactly(output)} output tokens${estimated ? ' (estimated)' : ''}`;
  return `${model}, ${tokens}${showParts(usage)}${ms === undefined ? '' : `, ${showDuration(ms)}`}`;
}

function showParts({ cached, reasoning }: CallUsage | ModelUsage): string {
  return (
    (cached ? `, ${exactly(cached)} cached` : '') + (reasoning ? `, ${exactly(reasoning)} of reasoning` : '')
  );
}

/** Null without a budget. */
export function showBudget({ budget, usage }: TaskRecord): string | null {
  if (budget === undefined) return null;
  const share = (used: number | undefined, limit: number | undefined, noun: string): string[] =>
    limit === undefined ? [] : [`${exactly(used ?? 0)} of ${counted(limit, noun)}`];
  const shares = [
    ...(budget.name === undefined ? [] : [`shares ${budget.name}`]),
    ...share(usage?.tokens, budget.tokens, 'token'),
    ...share(usage?.tasks, budget.tasks, 'subtask'),
  ];
  return shares.join(', ') || 'shared with a task above';
}
