/** What the scenario `budgets` adds to the handlers and to the model: model calls under named budgets. */
import type { NamedBudget, RunningTask } from '../../lib/client/index.js';
import type { TaskRecord } from '../../lib/wire/task.js';
import type { Budget } from '../../lib/wire/usage.js';
import { sleep } from './calls.js';
import type { Stage } from './member.js';
import type { Attempt } from './tasks.js';

/** Each call uses exactly what a budget guesses for it, so no budget may be exceeded. */
const CALL = { input: 1500, output: 500 };
const CALL_TOKENS = CALL.input + CALL.output;
const BUDGETS = [
  { name: 'ample', tokens: 10_000 * CALL_TOKENS },
  { name: 'tight', tokens: 12 * CALL_TOKENS },
];

export class Budgets {
  readonly #stage: Stage;
  /** The calls that have outlived their attempt, and so their reservation. */
  #late = 0;

  constructor(stage: Stage) {
    this.#stage = stage;
  }

  /** The budget of the task `task-N`. */
  of(id: string): Budget {
    return BUDGETS[Number(id.split('-')[1]) % BUDGETS.length];
  }

  /** A root's usage includes its subtasks, so the name of the model tells its own calls apart. */
  async callModel(task: RunningTask, attempt: Attempt, pause: number): Promise<void> {
    await task.checkBudget();
    await sleep(pause);
    this.#late++;
    await task.addUsage({ ...CALL, model: modelOf(attempt.task) });
    if (!task.signal.aborted) this.#late--;
  }

  /** `records` are all tasks by their id. `get` reads a path of the HTTP API. */
  async checkAtRest(
    records: ReadonlyMap<string, TaskRecord>,
    get: (path: string) => Promise<string>,
  ): Promise<void> {
    const calls = new Map<string, number>();
    for (const [id, { usage }] of records) {
      const root = records.get(id.split('.')[0])!;
      const path = `/v1/budgets/${root.budget!.name}?owner=${root.asker}`;
      calls.set(path, (calls.get(path) ?? 0) + (usage?.models[modelOf(id)]?.calls ?? 0));
    }
    for (const [path, count] of calls) {
      const { tokens, used, reserved }: NamedBudget = JSON.parse(await get(path)).budget;
      const { model, world } = this.#stage;
      const text = `${path} has ${used} of ${tokens} tokens used and ${reserved} reserved, after ${count} calls`;
      world.note(text);
      if (used !== count * CALL_TOKENS || reserved > 0) model.found('budget-miscounts', text);
      if (used > tokens + this.#late * CALL_TOKENS) model.found('budget-exceeded', text);
    }
  }
}

function modelOf(id: string): string {
  return id.includes('.') ? 'below' : 'root';
}
