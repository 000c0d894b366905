/** Derives from a mailbox's state why its tasks wait. Waits for a quota come from quotas/quotas.ts instead. */
import type { Waiting } from '../../../lib/wire/task.js';
import type { Consumer } from '../../stored/mailbox-queue/consumer.js';
import { EntryState, type MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { isAtLimit } from '../../stored/mailbox-queue/tenant-limits.js';
import { readMark } from '../../stored/marks/mark.js';
import { awaitsPlace } from '../attempts/places.js';
import type { TaskIndex } from '../index/task-index.js';
import { shortFailure } from '../life/failures.js';
import { lacksWorker } from '../life/life.js';
import type { Task } from '../life/task.js';
import { waitsForBudget } from '../spending/named-budgets.js';

/** The search for a failed attempt looks at this many tasks. The oldest have been tried first. */
const MAX_SAMPLED = 256;

/** Undefined if the task does not wait, or is suspended. */
export function waitingOf(index: TaskIndex, task: Task, isPaused: boolean): Waiting | undefined {
  const { mailbox } = index.home;
  if (waitsForBudget(task)) return { reason: 'budget', name: task.record.budget!.name };
  const job = waitingJobOf(task);
  const forTenant = { reason: 'tenant', name: task.record.tenant } as const;
  if (awaitsPlace(task)) return forTenant;
  if (job === undefined)
    return index.begun.wasRefused(task)
      ? { reason: 'room', name: index.begun.shortage ?? undefined }
      : undefined;
  if (mailbox.awaitsCandidate(job))
    return isPaused ? { reason: 'pause' } : { reason: 'busy', name: task.record.worker! };
  if (job.state === EntryState.delayed || job.state === EntryState.resting)
    return { reason: isBackingOff(job) ? 'backoff' : 'delay', until: wallTimeOf(index, job.due) };
  if (job.state === EntryState.leased) return { reason: job.consumer!.left ? 'no-worker' : 'busy' };
  if (mailbox.waitsForKey(job)) return { reason: 'key', name: job.key, ...holderOf(index, job.key) };
  if (isAtLimit(job)) return forTenant;
  const shortage = isPaused ? null : mailbox.gate?.shortage;
  if (shortage && mailbox.gate!.verdictOn(job.offset) !== 'pass') return { reason: 'room', name: shortage };
  const sticky = index.sticky.hostOf(task);
  if (sticky === undefined) return obstacleOf(index, isPaused);
  const obstacle = obstacleOf(index, isPaused, mailbox.useHosts().workersOf(sticky.host));
  if (obstacle.reason === 'pause' || obstacle.reason === 'breaker') return obstacle;
  const left = index.sticky.timeLeftOf(task, sticky);
  return {
    reason: 'host',
    name: sticky.host,
    until: Number.isFinite(left) ? Math.round(index.now + left) : undefined,
  };
}

/** The task that holds this key, if a task does. The placeholder of a stopped one has the offset of its `input`. */
function holderOf(
  { home: { mailbox }, byAddress }: TaskIndex,
  key: string,
): Pick<Waiting, 'stopped' | 'holder'> {
  const holder = mailbox.holderOf(key);
  const entry = holder && mailbox.peek(holder.offset);
  const address = (entry && readMark(entry))?.task.address;
  if (address === undefined) return {};
  return byAddress.get(address)?.keyHolder === holder ? { stopped: address } : { holder: address };
}

/** Says why no worker gets a task that is due. */
function obstacleOf(index: TaskIndex, isPaused: boolean, consumers = index.home.mailbox.consumers): Waiting {
  if (isPaused) return { reason: 'pause' };
  const serving = consumers.filter(({ isServing }) => isServing);
  if (serving.length === 0) return { reason: consumers.some((one) => one.isPaused) ? 'pause' : 'no-worker' };
  if (serving.some(({ breaker }) => breaker.state === 'closed')) return { reason: 'busy' };
  return breakerOf(
    index,
    serving.reduce((a, b) => (b.breaker.until < a.breaker.until ? b : a)),
  );
}

/** Finds the trouble of the mailbox as a whole. The cost does not grow with its tasks. */
export function troubleOf(
  index: TaskIndex,
  isPaused: boolean,
): { causes: Waiting[]; lastError: string | null } {
  const { mailbox } = index.home;
  const hasDue = index.lists.of(null)!.counts.waiting > 0 && mailbox.waiting > mailbox.notDue;
  const obstacle = obstacleOf(index, isPaused);
  const open = mailbox.consumers.find(({ breaker }) => breaker.isCoolingDown(performance.now()));
  const failed = hasDue ? failedJobsOf(index) : [];
  const missed = mailbox.hosts?.missed;
  const causes: Waiting[] = [];
  if (isPaused || (hasDue && obstacle.reason !== 'busy')) causes.push(obstacle);
  else if (hasDue && mailbox.gate?.shortage) causes.push({ reason: 'room', name: mailbox.gate.shortage });
  else if (missed !== undefined) causes.push({ reason: 'host', name: missed });
  else if (open) causes.push(breakerOf(index, open));
  else if (failed.some(isBackingOff)) causes.push({ reason: 'backoff' });
  const [last] = failed.flatMap(({ attempts }) => attempts?.at(-1) ?? []).sort((a, b) => b.at - a.at);
  const lastError = last?.reason ? shortFailure({ cause: 'error', message: last.reason }).message : null;
  return { causes, lastError };
}

function failedJobsOf(index: TaskIndex): MailboxEntry[] {
  const jobs: MailboxEntry[] = [];
  let left = MAX_SAMPLED;
  for (const task of index.byAddress.values()) {
    if (left-- === 0) break;
    const job = task.record.attempts > 0 ? waitingJobOf(task) : undefined;
    if (job?.failures) jobs.push(job);
  }
  return jobs;
}

function waitingJobOf({ safe, home, job }: Task): MailboxEntry | undefined {
  if (safe === null || !lacksWorker(safe)) return undefined;
  const entry = home.mailbox.peek(job);
  return entry === null || entry.state === EntryState.suspended ? undefined : entry;
}

/** `resting` also covers a job that its handler has postponed, which is no backoff. */
function isBackingOff({ state, attempts }: MailboxEntry): boolean {
  return state === EntryState.resting && !attempts?.at(-1)?.putOff;
}

function breakerOf(index: TaskIndex, { name, breaker }: Consumer): Waiting {
  const until = breaker.isCoolingDown(performance.now()) ? wallTimeOf(index, breaker.until) : undefined;
  return { reason: 'breaker', name, until };
}

function wallTimeOf({ now }: TaskIndex, monotonic: number): number {
  return Math.round(now + monotonic - performance.now());
}
