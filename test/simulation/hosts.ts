/** The model of sticky workers: a task, the tasks below it and the turns of its conversation run on one host. */
import type { RunningTask } from '../../lib/client/index.js';
import type { Stage } from './member.js';
import type { Script } from './scripts.js';

export class Hosts {
  readonly #stage: Stage;
  readonly #workers: readonly string[];
  /** The first host of each task that a sticky worker has run, and of each conversation. */
  readonly #hosts = new Map<string, string>();

  constructor(stage: Stage, workers: readonly string[]) {
    this.#stage = stage;
    this.#workers = workers;
  }

  /** The workers take turns on two hosts. */
  of(agent: string): string {
    return `host-${this.#workers.indexOf(agent) & 1}`;
  }

  /** A handler begins. Tasks for an agent are not sticky, but pass on the host from above. */
  onBegin(name: string, { from, conversation }: RunningTask, { to }: Script, worker: string): void {
    if (typeof to !== 'string') return;
    const host = this.of(worker);
    const levels = name.split('.');
    const own =
      conversation === null || levels.length > 1 ? [name] : [name, `${conversation} of ${from} at ${to}`];
    const above = levels.slice(1).map((_, i) => levels.slice(0, i + 1).join('.'));
    for (const other of [...own, ...above]) {
      const before = this.#hosts.get(other) ?? host;
      if (before !== host)
        this.#stage.model.found('wrong-host', `${name} runs on ${host}, and ${other} ran on ${before}`);
    }
    for (const one of own) this.#hosts.getOrInsert(one, host);
  }
}
