/** The worker of `attach`. It serves a capability and its own agentId, and passes each task to what is attached. */
import type { Agent, RunningTask } from '../../../lib/client/index.js';
import { describe } from '../../../lib/errors.js';
import { Exit } from '../../cli/exit.js';
import type { ClientOptions } from '../../cli/options.js';
import type { Output } from '../../cli/output.js';
import { TaskWorker, withoutStack } from '../../cli/task-worker.js';
import { folderName, withDoor } from '../join.js';

export interface AttachOptions extends ClientOptions {
  readonly allow?: readonly string[];
  readonly ask?: string;
  readonly concurrency?: number;
  readonly timeout?: number;
  readonly hostWait?: number;
  readonly description?: string;
  readonly allowPlain?: boolean;
  readonly a2a?: URL;
  readonly a2aTokenFile?: string;
  readonly a2aHeader?: string;
}

/** The worker, as the attached agent sees it. */
export interface Worker {
  readonly agent: Agent;
  readonly output: Output;
  note(event: string, fields: object, text: string): void;
  /** Takes no more tasks. When the running ones have ended, the command fails with `error`. */
  giveUp(error: unknown): void;
}

/** A coding agent or an A2A agent, as the worker sees it. */
export interface Attached {
  /** Runs before the first task, and a rejection ends the command. It may give a description for the directory. */
  start(): Promise<{ description?: string | undefined } | undefined>;
  /** Like a handler of `agent.work()`. */
  take(task: RunningTask): Promise<unknown>;
  /** Frees everything at once, because this process is about to end. */
  close(): void;
}

async function take(attached: Attached, task: RunningTask, serving: TaskWorker): Promise<unknown> {
  const { id, from, attempt, signal } = task;
  const report = (event: string, what: string, reason?: string): void =>
    serving.note(event, { id, from, attempt, reason }, `task ${id} from ${from}: ${what}`);
  try {
    const result = await attached.take(task);
    signal.throwIfAborted();
    report('done', 'done');
    return result;
  } catch (error) {
    const reason = describe(signal.aborted ? signal.reason : error);
    if (!signal.aborted && (await serving.wasServiceStop())) {
      report('later', `${reason}; it comes again`, reason);
      return task.later(0);
    }
    report(signal.aborted ? 'stopped' : 'failed', reason, reason);
    throw withoutStack(reason);
  }
}

export function attach(
  capability: string,
  options: AttachOptions,
  output: Output,
  create: (worker: Worker) => Attached,
): Promise<Exit> {
  const serving = new TaskWorker(output, options.json === true, 'task');
  let created: Attached | undefined;
  const run = async (agent: Agent): Promise<never> => {
    const note = serving.note.bind(serving);
    const attached = create({ agent, output, note, giveUp: (error) => serving.giveUp(error) });
    created = attached;
    const found = await attached.start();
    const { concurrency, timeout, hostWait, allowPlain, description = found?.description } = options;
    // Two workers on one machine share neither their folders nor their sessions.
    const sticky = 'agent' as const;
    const service = {
      capability,
      direct: true,
      concurrency,
      timeout,
      description,
      allowPlain,
      sticky,
      hostWait,
    };
    return serving.serve(agent, service, (task) => take(attached, task, serving));
  };
  // The name stays the same after a restart, so that askers and sessions find the worker again.
  const name = folderName(`${capability.replaceAll('/', '-')}-${folderName()}`);
  return withDoor(options, name, output, {
    reconnect: true,
    interrupted: (agent) => serving.drain(agent).then(() => Exit.ok),
    killed: () => created?.close(),
    run,
  }).finally(() => created?.close());
}
