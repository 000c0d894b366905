/** `checkReplay()`: lists the open tasks of a capability, and makes a dry run of each. */
import type { Agent } from '../../lib/client/agent.js';
import { badOption, checkCallOptions, checkInteger } from '../../lib/client/checks.js';
import type { ClientSession } from '../../lib/client/session.js';
import { ASK_PATIENCE, mailboxOf, wholePage } from '../../lib/client/tasks/asker.js';
import { MAX_TIMER } from '../../lib/client/tasks/attempt-life.js';
import { type Capability, type IfDeclared, isDeclared } from '../../lib/client/tasks/capability.js';
import type { TaskHandler, TypedHandler } from '../../lib/client/tasks/typed-handler.js';
import { isStopped } from '../../lib/wire/stops.js';
import { MAX_TASK_PAGE, type TaskFilter, type TaskRecord } from '../../lib/wire/task.js';
import { dryRun } from './dry-run.js';

/** Options of `checkReplay()`. */
export interface ReplayCheckOptions {
  /** Also checks whether a retry would continue the tasks that have stopped already. */
  stopped?: boolean | undefined;
  /** A task without a verdict after this long is `unknown` (ms). Default 70,000, because a stop may take a minute. */
  timeout?: number | undefined;
  /** How many tasks are in memory at a time. Default 200, because a stop takes 2 s. */
  concurrency?: number | undefined;
}

/** A task that the handler would not continue, or for which the check cannot tell. */
export interface ReplayProblem {
  readonly id: string;
  readonly address: string;
  /** `stops` stands for REPLAY_DIVERGED, and `fails` for any other error. */
  readonly verdict: 'stops' | 'fails' | 'unknown';
  readonly reason: string;
}

/** The result of `checkReplay()`. */
export interface ReplayReport {
  /** The number of tasks. Those that are not among the `problems` would continue. */
  readonly checked: number;
  /** Newest task first. */
  readonly problems: readonly ReplayProblem[];
}

/**
 * Replays the open tasks of a capability with a durable handler that is not deployed yet. It leases and writes nothing,
 * and calls no step, tool or model. The handler's code outside steps runs, as in any replay.
 *
 * The agent needs the workers' encryption key, and a token with `admin: "read"`. Rejects with FORBIDDEN, BAD_OPTION, or
 * NO_MAILBOX if the capability has never had a worker.
 *
 * @example
 * const { problems } = await checkReplay(agent, 'refund', refund);
 * assert.deepEqual(problems, []);
 */
export async function checkReplay<Sent, Input, Returned, Declared = unknown>(
  agent: Pick<Agent, 'agentId' | 'connected'>,
  capability: string | (Capability<Sent, unknown, Input, Returned> & { readonly schemas: Declared }),
  handler: IfDeclared<Declared, TypedHandler<Sent, Input, Returned, true>, TaskHandler>,
  options: ReplayCheckOptions = {},
): Promise<ReplayReport> {
  const { session } = Object(agent) as { session?: ClientSession };
  if (session === undefined) throw badOption('The agent', agent, 'the result of await connect()');
  if (typeof handler !== 'function') throw badOption('handler', handler, 'a function');
  checkCallOptions(options, ['stopped', 'timeout', 'concurrency']);
  const { stopped = false, timeout = 70_000, concurrency = 200 } = options;
  if (typeof stopped !== 'boolean') throw badOption('stopped', stopped, 'true or false');
  checkInteger('timeout', timeout, 1, MAX_TIMER);
  checkInteger('concurrency', concurrency, 1, 10_000);
  const declared = isDeclared(capability) ? capability : { capability: capability as string, schemas: {} };
  const to = mailboxOf(declared);

  const records = await Array.fromAsync(list(session, { to, states: ['waiting', 'working', 'asking'] }));
  if (stopped) {
    const filter = { to, states: ['failed'], error: 'REPLAY_DIVERGED', history: true } as const;
    for await (const record of list(session, filter)) if (isStopped(record)) records.push(record);
  }
  const problems: ReplayProblem[] = [];
  const queue = records.sort((a, b) => b.createdAt - a.createdAt).entries();
  const checkSome = async (): Promise<void> => {
    for (const [at, record] of queue) {
      const problem = await dryRun(session, record, declared, handler as TaskHandler, timeout);
      if (problem !== null) problems[at] = { id: record.id, address: record.address, ...problem };
    }
  };
  await Promise.all(Array.from({ length: concurrency }, checkSome));
  return { checked: records.length, problems: problems.filter(Boolean) };
}

async function* list({ taskLine }: ClientSession, filter: TaskFilter): AsyncGenerator<TaskRecord> {
  let cursor: string | null = null;
  do {
    const call = { call: 'list', filter, cursor, limit: MAX_TASK_PAGE, inspect: true } as const;
    const page = await wholePage(() => taskLine.list(call, { patience: ASK_PATIENCE }), 'Check again.');
    yield* page.tasks;
    cursor = page.cursor as string | null;
  } while (cursor !== null);
}
