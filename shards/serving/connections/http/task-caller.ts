/** Makes the calls of one HTTP request to the homes of tasks, and repeats them through short outages. */

import { onAbort } from '../../../../lib/client/aborting.js';
import { FlowbusError } from '../../../../lib/errors.js';
import { isTooFast, isWorthRepeating, sleep } from '../../../../lib/repeating.js';
import { AdminRights } from '../../../../lib/security/admin-rights.js';
import type { ReadCall, TaskCall } from '../../../../lib/wire/calls/tasks.js';
import {
  type ListCall,
  MAX_READ_WAIT,
  type TaskAnswer,
  type TaskPage,
  type TaskRecord,
} from '../../../../lib/wire/task.js';
import type { Reply } from '../../../live/control/task-query.js';
import { hasEnded } from '../../../tasks/life/life.js';
import { callForClient } from '../asker-calls.js';
import { clientOfRequest } from '../client-of.js';
import type { ConnectionContext } from '../context.js';
import type { ScheduleClient } from '../schedule-calls.js';
import { listTasks, shownTo } from '../task-calls.js';
import { listTasksOrTurns } from '../turn-calls.js';
import type { AuthorisedCall } from './answer.js';

/** A call is repeated for at least this long (ms). A shard restarts sooner, and the command line waits longer. */
const PATIENCE = 8000;
/** Milliseconds between two attempts. */
const PAUSE = 250;

type Send = (call: TaskCall, reply: Reply) => void;
type Follower = Pick<Reply, 'answer'> & { pieces(packed: Uint8Array): boolean };

export class TaskCaller {
  readonly #context: ConnectionContext;
  readonly #request: AuthorisedCall;
  readonly #ending = new AbortController();
  readonly #send: Send;
  #isAdmitted = false;

  /** Without `send`, the calls have the rights of the request's token. */
  constructor(context: ConnectionContext, request: AuthorisedCall, send?: Send) {
    this.#send = send ?? ((call, reply) => callForClient(context, this.#client(), call, reply));
    this.#context = context;
    this.#request = request;
    const { res } = request;
    res.once('close', () => res.writableFinished || this.end(new FlowbusError('DISCONNECTED')));
  }

  /** Rejects the running call and all later ones with `reason`. */
  end(reason: FlowbusError): void {
    this.#ending.abort(reason);
  }

  /** With `isMine`, an admin sees only the tasks that it asked for. */
  async list(call: ListCall, isMine: boolean): Promise<TaskPage> {
    const page = await listTasksOrTurns(
      this.#context,
      { ...this.#client(), ...(isMine && { admin: undefined }) },
      call,
    );
    return { ...page, tasks: await this.withWaiting(page.tasks) };
  }

  /** Adds why they wait to at most a page of records. A home that does not answer leaves them as they are. */
  async withWaiting(records: readonly TaskRecord[]): Promise<readonly TaskRecord[]> {
    const tasks = records.flatMap(({ address, state, worker, budget, tenantConcurrency }) => {
      const mayWaitAtHome = budget?.name !== undefined || tenantConcurrency !== undefined || undefined;
      return hasEnded({ state }) ? [] : { address, state, worker, mayWaitAtHome };
    });
    const answer = tasks.length === 0 ? null : await this.#context.queries.all({ op: 'task-waits', tasks });
    if (answer?.op !== 'task-waits') return records;
    const waits = new Map(answer.waits.map(({ of, waiting }) => [of, waiting]));
    const client = this.#client();
    // An older task may have had the same address.
    return records.map((task) =>
      hasEnded(task) ? task : shownTo(client, { ...task, waiting: waits.get(task.address) }),
    );
  }

  /** Lists the tasks that the client may change as an admin. Throws FORBIDDEN if it has lost that right. */
  listToChange(call: ListCall): Promise<TaskPage> {
    const client = this.#client();
    const refusal = client.admin!.refusal('topics', 'change');
    if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
    return listTasks(this.#context, client, call, 'change');
  }

  /** `until` is a time of `performance.now`. The call is repeated until then, if that is later than usual. */
  call(call: TaskCall, until = 0): Promise<TaskAnswer> {
    // A cancel makes room, and waits only for compaction.
    const makesRoom = call.call === 'step' && call.kind === 'cancelled';
    return this.#repeat(() => this.#callOnce(call, null), { until, makesRoom });
  }

  /** Repeats any other call by the same rules. It must be safe to repeat. */
  repeat<Call, Answer>(
    send: (context: ConnectionContext, client: ScheduleClient, call: Call) => Promise<Answer>,
    call: Call,
  ): Promise<Answer> {
    return this.#repeat(() => send(this.#context, this.#client(), call));
  }

  /**
   * Subscribes to the events behind `after()`, for as long as `follower` wants them and the rights stay the same. It
   * resolves when the follower should subscribe again, unless it has all.
   */
  async follow(call: ReadCall, after: () => number, follower: Follower): Promise<void> {
    const { onTrouble } = this.#context.cluster;
    // A read at a node that is out of reach would fail only after half a minute.
    const end = (trouble: string): void =>
      this.#ending.abort(new FlowbusError('MAILBOX_UNAVAILABLE', trouble));
    onTrouble.add(end);
    await this.#repeat(
      () => this.#callOnce({ ...call, after: after(), follow: true, wait: MAX_READ_WAIT }, follower),
      { until: Infinity, isStream: true },
    ).finally(() => onTrouble.delete(end));
  }

  async #repeat<Answer>(
    attempt: () => Promise<Answer | null>,
    { until = 0, isStream = false, makesRoom = false } = {},
  ): Promise<Answer> {
    const context = this.#context;
    const giveUpAt = Math.max(until, performance.now() + PATIENCE);
    for (;;) {
      this.#ending.signal.throwIfAborted();
      if (context.sessions.isPaused) throw new FlowbusError('SHUTTING_DOWN');
      try {
        const answer = await this.unlessEnded(attempt());
        this.#isAdmitted = true;
        if (answer !== null) return answer;
      } catch (error) {
        if (!this.#mayPass(error, makesRoom) || performance.now() >= giveUpAt) throw error;
        // A stream would wait here for ever, while another node may have the task's next events.
        if (isStream && context.cluster.trouble !== null) throw error;
        this.#isAdmitted = true;
        await this.unlessEnded(sleep(PAUSE));
      }
    }
  }

  /** Resolves with the last answer. Null: a new rights file has come while a read waited, so it must be repeated. */
  #callOnce(call: TaskCall, follower: Follower | null): Promise<TaskAnswer | null> {
    const { guard } = this.#context;
    const { file } = guard;
    return new Promise((resolve, fail) => {
      let latest: TaskAnswer | null = null;
      const goesOn = (take: () => boolean): boolean => {
        const isOutdated = call.call === 'read' && file !== guard.file;
        const isWanted = !isOutdated && !this.#ending.signal.aborted && take();
        if (!isWanted) resolve(isOutdated ? null : latest);
        return isWanted;
      };
      this.#send(call, {
        answer: (answer) => {
          latest = answer;
          return goesOn(() => follower?.answer(answer) === true && answer.more === true);
        },
        pieces: (packed) => goesOn(() => follower!.pieces(packed)),
        fail,
      });
    });
  }

  /** Resolves when there is an event to give, the task has ended, or the time `until` has come. */
  async read(call: ReadCall, until = 0): Promise<TaskAnswer> {
    for (let next = call; ;) {
      const wait = Math.min(MAX_READ_WAIT, Math.max(0, Math.ceil(until - performance.now())));
      const answer = await this.call({ ...next, wait }, until);
      const { task, steps, after } = answer;
      if (steps.length > 0 || hasEnded(task) || performance.now() >= until) return answer;
      next = { ...call, task: task.address, after };
    }
  }

  /** `Promise.race` would keep something of each call for as long as the request lasts. */
  unlessEnded<T>(work: Promise<T>): Promise<T> {
    const { signal } = this.#ending;
    return new Promise((resolve, reject) => {
      const stop = (): void => reject(signal.reason);
      if (signal.aborted) stop();
      work.then(resolve, reject).finally(onAbort(signal, stop));
    });
  }

  /** A limit refuses a new request. It only delays one that was admitted, and follows its task. */
  #mayPass(error: unknown, makesRoom: boolean): boolean {
    if (!(error instanceof FlowbusError)) return false;
    if (error.code === 'JOURNAL_FULL') return makesRoom;
    return isWorthRepeating(error) && (this.#isAdmitted || !isTooFast(error));
  }

  /** The rights are those of this moment, because a request may last for hours. */
  #client(): ScheduleClient {
    const { guard } = this.#context;
    const rights = guard.rightsOf(this.#request.rights.identity);
    return {
      ...clientOfRequest(rights),
      owner: rights.identity.owner,
      rights,
      admin: new AdminRights(rights),
      owesParts: true,
    };
  }
}
