/** A coding agent behind the Agent Client Protocol. It finds each task its session, and outlives the program. */
import type { RunningTask } from '../../../lib/client/index.js';
import { describe } from '../../../lib/errors.js';
import { Semaphore } from '../../../lib/queues/semaphore.js';
import { checkProgram } from '../../cli/command-check.js';
import { CommandError, Exit } from '../../cli/exit.js';
import { TOOL_KINDS } from '../../cli/tool-kinds.js';
import { subtaskAsking } from '../agent-asking.js';
import { Modes } from './mode.js';
import { obstacleIn } from './model-failures.js';
import { Permissions } from './permissions.js';
import { type Ending, Program } from './program.js';
import { SessionIds } from './session-ids.js';
import { Sessions } from './sessions.js';
import { textOfTask } from './task-text.js';
import { ToolSockets } from './tool-sockets.js';
import { Turn, type TurnResult, type Work } from './turn.js';
import { TurnLimit } from './turn-limit.js';
import type { Attached, AttachOptions, Worker } from './worker.js';

/** A task fails when the program has died this often during its turns. */
const DEATHS_OF_A_TASK = 3;
/** The worker gives up after this many lost processes without a finished turn in between. */
const LOSSES_IN_A_ROW = 5;
const MAX_INTERRUPTED = 1000;
/** At a limit of the model, a task rests for as long as the limit has lasted, within these bounds (ms). */
const MIN_REST = 10_000;
const MAX_REST = 5 * 60_000;

function brokenBy({ kind, reason }: Ending, when = ''): CommandError {
  const remedy =
    kind === 'unasking'
      ? `Change its settings, or let every asker do everything with --allow ${TOOL_KINDS.join()}.`
      : 'Check that it runs by hand, is logged in, and speaks the Agent Client Protocol, like "gemini --acp".';
  return new CommandError(Exit.failed, 'HANDLER_FAILED', `${when}${reason}`, remedy);
}

export class CodingAgent implements Attached {
  readonly #command: readonly string[];
  readonly #worker: Worker;
  readonly #permissions: Permissions;
  readonly #modes: Modes | undefined;
  readonly #ids: SessionIds;
  readonly #sockets = new ToolSockets();
  readonly #limit: TurnLimit;
  /** The conversations that have a turn. The worker's slots bound them. */
  readonly #busy = new Map<string, Semaphore>();
  /** The tasks that went back, and how often the program has died during each. */
  readonly #interrupted = new Map<string, number>();
  /** The turns whose task has stopped. Their process may have to end, so new turns wait for them. */
  readonly #stopping = new Set<Promise<unknown>>();
  #sessions: Sessions;
  #losses = 0;
  #limitedSince: number | undefined;

  constructor(command: readonly string[], options: AttachOptions, worker: Worker) {
    checkProgram(command[0]);
    if (options.ask === worker.agent.agentId)
      throw new CommandError(
        Exit.usage,
        'BAD_OPTION',
        '--ask names this worker itself',
        'Name another agent.',
      );
    this.#command = command;
    this.#worker = worker;
    this.#permissions = new Permissions(options, worker);
    this.#modes = TOOL_KINDS.every((kind) => options.allow?.includes(kind)) ? undefined : new Modes();
    this.#ids = new SessionIds(worker.agent.agentId, process.cwd());
    this.#limit = new TurnLimit(options.concurrency ?? 1);
    this.#sessions = this.#launch();
  }

  async start(): Promise<undefined> {
    const { program } = this.#sessions;
    await program.abilities.catch(async () => {
      throw brokenBy(await program.gone);
    });
    // Only a session shows the mode. Any other failure to open one may have passed when the first task comes.
    await this.#sessions.use(undefined, false, async () => {}).catch(() => {});
    if (program.ending?.kind === 'unasking') throw brokenBy(await program.gone);
  }

  async take(task: RunningTask): Promise<TurnResult> {
    const text = textOfTask(task);
    const attempt = (conversation: string | null): Promise<TurnResult> =>
      this.#limit.run(subtaskAsking(this.#worker.agent, task), (asking) =>
        this.#attempt({ task, text, asking }, conversation),
      );
    if (task.conversation === null) return attempt(null);
    // An agentId has no space, and no name has a line break.
    const conversation = `${task.owner} ${task.conversation}${task.tenant === null ? '' : `\n${task.tenant}`}`;
    const turns = this.#busy.getOrInsertComputed(conversation, () => new Semaphore(1));
    try {
      return await turns.run(() => attempt(conversation));
    } finally {
      if (turns.count === 0) this.#busy.delete(conversation);
    }
  }

  close(): void {
    this.#sessions.program.stop();
    this.#sockets.close();
  }

  #launch(): Sessions {
    const program = new Program(this.#command, this.#worker);
    // The turns of the process fail too, and deal with it.
    program.abilities.catch(() => {});
    void program.gone.then((ending) => {
      this.#worker.note('ended', ending, ending.reason);
      if (ending.kind === 'unasking') this.#worker.giveUp(brokenBy(ending));
      else if (ending.kind !== 'dismissed' && ++this.#losses === LOSSES_IN_A_ROW)
        this.#worker.giveUp(brokenBy(ending, `${LOSSES_IN_A_ROW} starts have finished no task; at last `));
    });
    return new Sessions(program, this.#sockets, this.#worker, this.#modes);
  }

  async #attempt(work: Work, conversation: string | null): Promise<TurnResult> {
    const { task } = work;
    await Promise.all(this.#stopping);
    task.signal.throwIfAborted();
    const turn = this.#turn(work, conversation);
    const over = turn.catch(() => {}).finally(() => this.#stopping.delete(over));
    const stop = (): unknown => this.#stopping.add(over);
    task.signal.addEventListener('abort', stop);
    return turn.finally(() => task.signal.removeEventListener('abort', stop));
  }

  async #turn(work: Work, conversation: string | null): Promise<TurnResult> {
    const { task } = work;
    const earlier = conversation === null ? undefined : this.#ids.get(conversation);
    if (!this.#sessions.takes(earlier)) {
      this.#sessions.retire();
      this.#sessions = this.#launch();
    }
    const { program } = this.#sessions;
    const name = task.address ?? task.id;
    const deaths = this.#interrupted.get(name);
    this.#interrupted.delete(name);
    let hasBegun = false;
    try {
      const result = await this.#sessions.use(earlier, conversation !== null, (session) => {
        hasBegun = true;
        if (conversation !== null) this.#ids.remember(conversation, session.id, this.#worker);
        const isAgain = deaths !== undefined || task.attempt > 1;
        return new Turn(work, this.#permissions, this.#worker).run(program, session, isAgain);
      });
      this.#losses = 0;
      this.#limitedSince = undefined;
      return result;
    } catch (error) {
      const obstacle = obstacleIn(error);
      if (obstacle === 'limit') return this.#giveBack(task, deaths ?? 0, this.#restAfter(error));
      // A login that has expired must not fail one waiting task after the other.
      if (obstacle === 'login') program.end('faulty', `is not logged in: ${describe(error)}`);
      if (program.isUp) throw error;
      // The next process must not load the session while this one may still write to it.
      const { kind, reason } = await program.gone;
      const count = (deaths ?? 0) + (hasBegun && kind === 'died' ? 1 : 0);
      if (count < DEATHS_OF_A_TASK) return this.#giveBack(task, count, 0);
      throw new Error(`The agent has died ${count} times during this task. At last ${reason}.`);
    }
  }

  #restAfter(limit: unknown): number {
    const reason = describe(limit);
    this.#worker.note('away', { reason }, `the model takes no work now: ${reason}`);
    this.#limitedSince ??= Date.now();
    return Math.min(Math.max(Date.now() - this.#limitedSince, MIN_REST), MAX_REST);
  }

  /** Unlike a throw, this needs no `retry` from the asker. */
  #giveBack(task: RunningTask, deaths: number, rest: number): Promise<never> {
    this.#interrupted.set(task.address ?? task.id, deaths);
    if (this.#interrupted.size > MAX_INTERRUPTED)
      this.#interrupted.delete(this.#interrupted.keys().next().value!);
    return task.later(rest);
  }
}
