/**
 * Decides which host a task must run on, and stops the task when that host stays away. mailbox-queue/hosts.ts routes
 * its job. The first of these that applies is the host of a task:
 *
 *   1. The host on which it has begun.
 *   2. The host of its parent, if the workers of its mailbox stick to machines.
 *   3. The latest host of its conversation, if those workers are sticky.
 *
 * All three come from the records of tasks, in memory or in the archive. So hosts need no store of their own.
 */
import { showDuration } from '../../../lib/telemetry/format.js';
import { AGENT_HOST, type Sticky } from '../../../lib/wire/sticky.js';
import { HOST_GONE_PREFIX } from '../../../lib/wire/stops.js';
import type { TaskFailure } from '../../../lib/wire/task.js';
import { DeadlineHeap, type HeapItem } from '../../base/queues/deadline-heap.js';
import { hostGroupOf } from '../../stored/archive/rows.js';
import { dueSince } from '../../stored/mailbox-queue/attempts.js';
import type { Consumer } from '../../stored/mailbox-queue/consumer.js';
import { EntryState } from '../../stored/mailbox-queue/mailbox-entry.js';
import { Role } from '../../stored/mailboxes/role.js';
import type { ArchivedTasks } from '../finished/archived.js';
import { hasEnded } from '../life/life.js';
import type { Task } from '../life/task.js';

/** One check looks at this many tasks. The others wait for the next. */
const LOOKS_PER_CHECK = 2048;
/** Milliseconds until the next look at a task whose home does not serve yet. */
const RESTORING_PAUSE = 1000;

interface Conversation {
  readonly name: string;
  /** Its tasks in memory. */
  readonly tasks: Set<Task>;
  sticky: Sticky | undefined;
  hasAskedArchive: boolean;
  /** The latest task that was free to go anywhere. Once it is leased, the other tasks follow its worker, even before it begins. */
  pioneer: Task | null;
}

interface Watch extends HeapItem {
  readonly task: Task;
  readonly conversation: Conversation | null;
}

/** What a subtask or a clean-up inherits from this task. The host of an agent means nothing to other capabilities. */
export function hostBelow({ record: { sticky } }: Task): Sticky | undefined {
  if (sticky === undefined || sticky.status === 'left' || sticky.host.startsWith(AGENT_HOST))
    return undefined;
  return { ...sticky, status: 'inherited' };
}

export class StickyTasks {
  /** The tasks in memory bound both maps. */
  readonly #watches = new Map<Task, Watch>();
  readonly #conversations = new Map<string, Conversation>();
  /** The open tasks that may have a host, by the earliest time at which they could stop. These times ignore clock changes. */
  readonly #looks = new DeadlineHeap<Watch>();
  readonly #archived: ArchivedTasks;
  readonly #onStop: (task: Task, failure: TaskFailure) => void;

  constructor(archived: ArchivedTasks, onStop: (task: Task, failure: TaskFailure) => void) {
    this.#archived = archived;
    this.#onStop = onStop;
  }

  /** Call this with each safe message of a task that has `sticky`, or whose mailbox has hosts. */
  follow(task: Task): void {
    const { sticky, conversation: name } = task.record;
    if (sticky === undefined && name === null) return;
    const watch = this.#watchOf(task);
    if (sticky !== undefined && sticky.status === undefined) {
      task.home.mailbox.useHosts();
      if (watch.conversation !== null) this.#moveTo(watch.conversation, sticky);
    }
    if (hasEnded(task.record)) this.#looks.delete(watch);
    else if (task.home.mailbox.hosts !== null) this.#lookSoon(watch);
  }

  /** The task has left the memory. */
  forget(task: Task): void {
    const watch = this.#watches.size === 0 ? undefined : this.#watches.get(task);
    if (watch === undefined) return;
    const { conversation } = watch;
    this.#watches.delete(task);
    this.#looks.delete(watch);
    conversation?.tasks.delete(task);
    if (conversation?.pioneer === task) conversation.pioneer = null;
    if (conversation?.tasks.size === 0) this.#conversations.delete(conversation.name);
  }

  /** Undefined if the task may run anywhere. */
  hostOf(task: Task): Sticky | undefined {
    const { hosts } = task.home.mailbox;
    const { sticky, conversation } = task.record;
    if (sticky !== undefined && sticky.status === undefined) return sticky;
    if (hosts === null || (sticky === undefined && conversation === null)) return undefined;
    const watch = this.#watchOf(task);
    const hasMachines = hosts.areOn('machine');
    let host: Sticky | undefined;
    if (sticky?.status === 'inherited' && hasMachines) host = sticky;
    else if (watch.conversation !== null && (hasMachines || hosts.areOn('agent')))
      host = this.#hostIn(watch.conversation, task);
    if (host !== undefined) this.#lookSoon(watch);
    return host;
  }

  #hostIn(conversation: Conversation, task: Task): Sticky | undefined {
    const { home, record } = task;
    if (!conversation.hasAskedArchive) {
      conversation.hasAskedArchive = true;
      home.dormant?.loadTied('conversation', record.conversation!);
      const archived = this.#archived.latestHostOf(home, conversation.name);
      if (archived !== undefined) this.#moveTo(conversation, archived);
    }
    const { sticky, pioneer } = conversation;
    const leftAt = record.sticky?.status === 'left' ? record.sticky.since : 0;
    if (sticky !== undefined && sticky.since > leftAt) return sticky;
    const worker = pioneer === task ? undefined : pioneer?.findJob()?.consumer?.sticky;
    if (worker) return { ...worker, since: sinceAfter(task, sticky) };
    conversation.pioneer = task;
    return undefined;
  }

  /** The `sticky` of a task that begins on this worker. Null if it must run elsewhere, and undefined for no change. */
  atBegin(task: Task, { sticky: worker }: Consumer): Sticky | undefined | null {
    const wanted = this.hostOf(task);
    if (wanted !== undefined && wanted.host !== worker?.host) return null;
    return worker === null
      ? undefined
      : { ...worker, since: wanted?.since ?? sinceAfter(task, task.record.sticky) };
  }

  /** The `sticky` of a task that runs again, or undefined for no change. `above` is what its parent passes on. */
  atRetry(task: Task, elsewhere: boolean | undefined, above: Sticky | undefined): Sticky | undefined {
    if (above !== undefined && above.since > (task.record.sticky?.since ?? 0)) return above;
    const host = elsewhere ? this.hostOf(task) : undefined;
    // So one retry of a tree, or of many tasks, moves only those that cannot go on.
    if (host === undefined || task.home.mailbox.useHosts().workersOf(host.host).length > 0) return undefined;
    return { ...host, status: 'left' };
  }

  /** The milliseconds until a task that is due stops. Infinity while its host has a worker. */
  timeLeftOf(task: Task, { host, wait }: Sticky): number {
    const { mailbox, clockShift } = task.home;
    const due = dueSince(mailbox.peek(task.job)!.followClock(clockShift)) - clockShift;
    return Math.max(due, mailbox.useHosts().absentSince(host)) + wait - nowOf(task);
  }

  /** Call this periodically. */
  check(now: number): void {
    for (let left = LOOKS_PER_CHECK; left > 0; left--) {
      const watch = this.#looks.pop(now);
      if (watch === null) return;
      const pause = this.#look(watch.task);
      this.#looks.delete(watch);
      if (pause !== null) this.#looks.push(watch, now + pause);
    }
  }

  /** Returns the milliseconds until the next look, or null for none. */
  #look(task: Task): number | null {
    const { mailbox, role } = task.home;
    if (role === Role.restoring) return RESTORING_PAUSE;
    const job = hasEnded(task.record) ? null : mailbox.peek(task.job);
    if (job === null) return null;
    const sticky = this.hostOf(task);
    mailbox.reroute(task.job, sticky?.host);
    if (sticky === undefined) return null;
    const isDue =
      job.state === EntryState.forHost || (job.state === EntryState.ready && !mailbox.waitsForKey(job));
    const left = isDue ? this.timeLeftOf(task, sticky) : sticky.wait;
    if (left > 0) return Math.min(left, sticky.wait);
    this.#onStop(task, failureOf(sticky));
    return sticky.wait;
  }

  /** Does nothing if the conversation has a later host. After a move, its open tasks are routed anew. */
  #moveTo(conversation: Conversation, sticky: Sticky): void {
    const before = conversation.sticky;
    if (before !== undefined && before.since > sticky.since) return;
    conversation.sticky = sticky;
    if (before?.host === sticky.host) return;
    for (const task of conversation.tasks) {
      const watch = this.#watches.get(task)!;
      this.#looks.delete(watch);
      this.#lookSoon(watch);
    }
  }

  #lookSoon(watch: Watch): void {
    if (!this.#looks.has(watch)) this.#looks.push(watch, 0);
  }

  #watchOf(task: Task): Watch {
    return this.#watches.getOrInsertComputed(task, () => {
      const name = hostGroupOf(task.record);
      const conversation =
        name === null ? null : this.#conversations.getOrInsertComputed(name, newConversation);
      conversation?.tasks.add(task);
      return { task, conversation, heapAt: -1 };
    });
  }
}

function newConversation(name: string): Conversation {
  return { name, tasks: new Set(), sticky: undefined, hasAskedArchive: false, pioneer: null };
}

/** The `since` of a new host. It must be later than that of the host before, whatever the clocks say. */
function sinceAfter({ home }: Task, before: Sticky | undefined): number {
  return Math.max(Math.floor(home.wallTime()), (before?.since ?? 0) + 1);
}

function nowOf({ home }: Task): number {
  return home.wallTime() - home.clockShift;
}

function failureOf({ host, wait }: Sticky): TaskFailure {
  const remedy = 'Start one and retry the task, or retry it with the option elsewhere.';
  return {
    cause: 'error',
    message: `${HOST_GONE_PREFIX}The host ${host} has had no worker for ${showDuration(wait)}. ${remedy}`,
  };
}
