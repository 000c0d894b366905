/** The ids of the subtasks and clean-ups of a plain handler. Each attempt makes the same ones, and so finds its children. */
import { type ChildLink, isCleanUp, type TaskAnswer, type TaskEventKind } from '../../wire/task.js';

type Read = (kinds: readonly TaskEventKind[], after: number) => Promise<TaskAnswer>;

export class ChildIds {
  readonly #counts = new Map<string, number>();
  readonly #earlier = new Set<string>();

  /** An earlier attempt may have made its ids with another key. Only a worker with several keys needs to call this. */
  async load(read: Read): Promise<void> {
    const decoder = new TextDecoder();
    for (let after = 0; ;) {
      const page = await read(['child', 'checkpoint'], after);
      for (const step of page.steps)
        if (step.kind === 'child' || isCleanUp(step))
          this.#earlier.add((JSON.parse(decoder.decode(step.data)) as ChildLink).id);
      after = page.after;
      if (after >= page.task.steps) return;
    }
  }

  /** Numbers the children with one target and payload. Each key gives a stem. */
  idOf(stems: readonly string[]): string {
    const count = (this.#counts.get(stems[0]) ?? 0) + 1;
    this.#counts.set(stems[0], count);
    const ids = stems.map((stem) => `${stem}-${count}`);
    return ids.find((id) => this.#earlier.has(id)) ?? ids[0];
  }
}
