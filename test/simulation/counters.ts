/** What the scenario `state` adds to the handlers and to the model: additions to a counter in a shared state. */
import type { RunningTask } from '../../lib/client/index.js';
import { splitTarget, type TaskRecord } from '../../lib/wire/task.js';
import type { Stage } from './member.js';
import type { Replays } from './replays.js';

/** A random death would rarely fall between a write and its checkpoint, so one write of this many kills its worker. */
const DEATH_EVERY = 15;

export class Counters {
  readonly #stage: Stage;
  readonly #replays: Replays;
  /** By the name of an addition: its place in the counter, as its handler has got it. */
  readonly #places = new Map<string, number>();
  #changes = 0;

  constructor(stage: Stage, replays: Replays) {
    this.#stage = stage;
    this.#replays = replays;
  }

  /** The counter is a list of names, so that it shows which addition is lost or doubled. `name` begins with the task's. */
  async add(task: RunningTask, name: string, die: () => void): Promise<void> {
    const { world } = this.#stage;
    const { length } = await task.state<string[]>('team').update('counter', (old = []) => {
      // The write is then on its way, and has no checkpoint.
      if (++this.#changes % DEATH_EVERY === 0) world.after(0, die, world.test);
      return [...old, name];
    });
    const known = this.#places.getOrInsert(name, length);
    if (known !== length)
      this.#stage.model.found('update-doubled', `${name} has got ${known}, and then ${length}`);
  }

  /** A fresh retry adds anew, and so may the subtasks of its task. */
  nameOf(task: string, move: number): string {
    const rounds = task
      .split('.')
      .map((_, at, path) => this.#replays.roundOf(path.slice(0, at + 1).join('.')));
    return `${task} ${move} ${rounds.join('')}`;
  }

  /** `records` are all tasks by their id. `get` reads a path of the HTTP API. */
  async checkAtRest(
    records: ReadonlyMap<string, TaskRecord>,
    get: (path: string) => Promise<string>,
  ): Promise<void> {
    const { model, world } = this.#stage;
    const paths = new Set<string>();
    for (const { parent, to, asker } of records.values()) {
      const { kind, name } = splitTarget(to);
      if (parent === null) paths.add(`/v1/states/team?${kind}=${name}&owner=${asker}`);
    }
    const stored = new Map<string, number>();
    for (const path of paths) {
      const names: string[] = JSON.parse(await get(path)).entries[0]?.data ?? [];
      world.note(`${path} has ${names.length} additions`);
      for (const [at, name] of names.entries())
        if (stored.getOrInsert(name, at + 1) !== at + 1)
          model.found('update-doubled', `${path} has ${name} twice`);
    }
    for (const [name, place] of this.#places)
      if (stored.get(name) !== place)
        model.found('update-lost', `${name} has got ${place}, and the counter has it at ${stored.get(name)}`);
  }
}
