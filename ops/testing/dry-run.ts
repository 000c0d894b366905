/**
 * Runs a handler on one task without a lease. The attempt and its rules of replay are the SDK's own. Only the worker and
 * the line around them are stand-ins.
 */
import type { ClientSession } from '../../lib/client/session.js';
import { ASK_PATIENCE, Asker } from '../../lib/client/tasks/asker.js';
import { Attempt, MAX_TIMER, type WorkParts, type Workplace } from '../../lib/client/tasks/attempt.js';
import { Bodies, type TaskInput } from '../../lib/client/tasks/bodies.js';
import type { Capability } from '../../lib/client/tasks/capability.js';
import { nameOfAction, nameOfStep } from '../../lib/client/tasks/durable/actions.js';
import { CHECK_PAUSE } from '../../lib/client/tasks/durable/guard.js';
import { watchForBypasses } from '../../lib/client/tasks/models/bypasses.js';
import { RunningTask } from '../../lib/client/tasks/running-task.js';
import type { Proposal } from '../../lib/client/tasks/timeline-writer.js';
import { type TaskHandler, withCheckedInput } from '../../lib/client/tasks/typed-handler.js';
import { describe, FlowbusError } from '../../lib/errors.js';
import { STATE } from '../../lib/wire/checkpoint-names.js';
import { LANE_NORMAL } from '../../lib/wire/frame.js';
import { isStop, isStopped, STOP_PREFIX } from '../../lib/wire/stops.js';
import { hasEnded, type TaskRecord } from '../../lib/wire/task.js';
import { DryLine } from './dry-line.js';

/** Null if the task would continue. */
type Outcome = { readonly verdict: 'stops' | 'fails' | 'unknown'; readonly reason: string } | null;

/** A blocked handler gets its verdict after so many looks. One that is behind gets longer than a stop takes. */
const LOOKS = { caughtUp: 3, behind: 3000 / CHECK_PAUSE };
const ignore = (): void => {};

/** Never rejects. */
export async function dryRun(
  session: ClientSession,
  { address, state }: TaskRecord,
  declared: Capability,
  handler: TaskHandler,
  timeout: number,
): Promise<Outcome> {
  try {
    const read = { call: 'read', task: address, after: 0, input: true, inspect: true } as const;
    const { task, input } = await session.taskLine.call(read, { patience: ASK_PATIENCE });
    if (hasEnded(task.state) && !(hasEnded(state) && isStopped(task))) return null;
    if (input === undefined) throw new FlowbusError('PAYLOAD_GONE', 'Its input is evicted or damaged.');
    const bodies = new Bodies(session.settings.agentId, session.keyring, session.payloadLine);
    const content = await bodies.readInput(task, input);
    // A task that has not begun has nothing to replay, but its input may not fit.
    const handle = withCheckedInput(declared, task.startedAt === null ? ignore : handler);
    return await new DryRun(session, bodies, task, content, handle).outcome(timeout);
  } catch (error) {
    return unreadable(error);
  }
}

function unreadable(error: unknown): Outcome {
  return { verdict: 'unknown', reason: `The check cannot read all of the task. ${describe(error)}` };
}

class DryRun {
  readonly #attempt: Attempt;
  readonly #line: DryLine;
  readonly #outcome = Promise.withResolvers<Outcome>();
  /** The new things that the handler has begun. */
  readonly #parked: string[] = [];
  #reads = 0;
  /** The looks since the handler has last got further. */
  #looks = 0;
  #unmet = 0;
  #hasReadHeaders = false;

  constructor(
    session: ClientSession,
    bodies: Bodies,
    stored: TaskRecord,
    input: TaskInput,
    handler: TaskHandler,
  ) {
    const line = new DryLine(session.taskLine, stored, {
      replay: () => this.#attempt.durable!.replay,
      reading: (read) => this.#reading(read),
      park: (what) => this.#park(what),
    });
    const read = bodies.read.bind(bodies);
    bodies.read = (...given) => this.#reading(read(...given));
    const changeLink = () => this.#park('a change of its links');
    const parts = {
      settings: session.settings,
      keyring: session.keyring,
      payloadLine: session.payloadLine,
      taskLine: line,
      asker: new Asker(line, bodies, LANE_NORMAL, ignore, {
        share: changeLink,
        unshare: changeLink,
      } as never),
      handlerTimers: session.handlerTimers,
      quotas: { take: () => this.#park('a call under a quota') },
      events: { warning: ignore },
      line: { timeUnderWay: () => 0 },
      consumers: { finished: ignore },
      dispatch: { runs: { begin: () => ({ onDone: ignore }) }, handlers: { logFailedTask: () => true } },
    } as unknown as WorkParts;
    const place = {
      parts,
      slots: {
        take: async () => {},
        lend: ignore,
        count: ignore,
        offer: ignore,
        leave: ignore,
        endTurn: ignore,
      },
      loading: { [LANE_NORMAL]: { count: 0 } },
      timeout: MAX_TIMER,
      suspendAfter: MAX_TIMER,
      takesBegun: true,
      handle: (attempt: Attempt) => this.#handle(attempt, parts, input, handler),
      inTurn: (send: () => Promise<void>) => send(),
      settled: ignore,
      left: ignore,
    } as unknown as Workplace;
    const { payload, encoding, encrypted, from } = input;
    const readHeaders = (): object => {
      this.#hasReadHeaders = true;
      return {};
    };
    const job = {
      ...{ payload, encoding, encrypted, from, text: () => input.text(), json: () => input.json() },
      ...{
        lane: LANE_NORMAL,
        priority: 'normal',
        lease: MAX_TIMER,
        key: null,
        standIn: null,
        traceparent: null,
      },
      ...{ working: ignore, dismiss: ignore, release: ignore },
      get headers() {
        return readHeaders();
      },
    };
    const consumer = { running: 0, inFlight: new Set(), settings: {} };
    const mark = { task: line.record, run: 'dry' };
    this.#line = line;
    this.#attempt = new Attempt(place, consumer as never, job as never, mark as never, false);
    const finish = this.#attempt.finish.bind(this.#attempt);
    this.#attempt.finish = (last, reason) => {
      this.#outcome.resolve(this.#outcomeOf(last));
      finish(last, reason);
    };
  }

  async outcome(timeout: number): Promise<Outcome> {
    const attempt = this.#attempt;
    const reason = `The handler has neither ended nor come to a wait within ${timeout} ms.`;
    const limit = setTimeout(() => this.#outcome.resolve({ verdict: 'unknown', reason }), timeout);
    const looking = setInterval(() => this.#look(), CHECK_PAUSE);
    const outcome = await this.#outcome.promise;
    clearTimeout(limit);
    clearInterval(looking);
    // As at a suspension, no `catch` of the handler runs.
    if (attempt.durable !== null) attempt.durable.idleness.isStopping = true;
    attempt.abandon({ kind: 'later', ms: 0 }, new FlowbusError('TASK_SUSPENDED'));
    if (!this.#hasReadHeaders) return outcome;
    const without = outcome?.reason ?? 'The task would continue.';
    return {
      verdict: 'unknown',
      reason: `The check cannot give the handler its headers. Without them: ${without}`,
    };
  }

  async #handle(
    attempt: Attempt,
    parts: WorkParts,
    input: TaskInput,
    handler: TaskHandler,
  ): Promise<unknown> {
    const { steps } = attempt.durable!;
    const call = steps.call.bind(steps);
    // Sleeps and the SDK's own steps have no effect, and the line drops their checkpoints.
    steps.call = (plan) =>
      (plan.name.startsWith('@') && !plan.name.startsWith(STATE)) || plan.until !== undefined
        ? call(plan)
        : call({ name: plan.name, fn: () => this.#park(nameOfStep(plan.name)) });
    const task = Object.defineProperty(new RunningTask(attempt, parts), 'verified', {
      get: () => input.verified,
    });
    const fetchWith = task.fetchWith.bind(task);
    task.fetchWith = (options) => fetchWith({ ...options, fetch: () => this.#park('a new request') });
    // The attempt would wait for the parked calls before its last event.
    try {
      await parts.handlerTimers.watch(attempt, () => watchForBypasses(attempt, parts, () => handler(task)));
      this.#outcome.resolve(null);
    } catch (error) {
      this.#outcome.resolve(this.#outcomeOf(attempt.failure('error', error)));
    }
    return new Promise(ignore);
  }

  #park(what: string): Promise<never> {
    this.#parked.push(what);
    this.#looks = 0;
    return new Promise(ignore);
  }

  async #reading<T>(read: Promise<T>): Promise<T> {
    this.#reads++;
    try {
      return await read;
    } catch (error) {
      this.#outcome.resolve(unreadable(error));
      return await new Promise(ignore);
    } finally {
      this.#reads--;
      this.#looks = 0;
    }
  }

  /** Gives the verdict once the handler can get no further. */
  #look(): void {
    const { durable } = this.#attempt;
    if (durable === null) return;
    const { idleness, guard, scopes } = durable;
    const isWaiting = (idleness.isWaiting || this.#line.hasWaited) && idleness.working <= scopes.waitingSteps;
    const isBlocked = this.#reads === 0 && (isWaiting || this.#parked.length > 0);
    const unmet = guard.unmet.size + guard.unmetLate.size;
    this.#looks = isBlocked && unmet === this.#unmet ? this.#looks + 1 : 0;
    this.#unmet = unmet;
    if (this.#looks >= (unmet > 0 ? LOOKS.behind : LOOKS.caughtUp))
      this.#outcome.resolve(this.#whereBlocked());
  }

  /** A handler that has come to all stored actions has nothing left to diverge from. */
  #whereBlocked(): Outcome {
    const { unmet, unmetLate } = this.#attempt.durable!.guard;
    const [action] = [...unmet.values(), ...unmetLate.values()];
    if (action === undefined) return null;
    const block = this.#parked[0] ?? 'a wait';
    return {
      verdict: 'unknown',
      reason: `The check cannot see past ${block}. The handler has not come to ${nameOfAction(action)}.`,
    };
  }

  #outcomeOf({ kind, failure }: Proposal): Outcome {
    if (!this.#attempt.isRunning || kind === 'done') return null;
    if (failure === undefined) return this.#whereBlocked();
    const verdict = isStop(failure) ? 'stops' : 'fails';
    const reason = failure.message.replace(STOP_PREFIX, '');
    if (this.#parked.length === 0) return { verdict, reason };
    return {
      verdict: 'unknown',
      reason: `The check cannot see past ${this.#parked[0]}. Beside it: ${reason}`,
    };
  }
}
