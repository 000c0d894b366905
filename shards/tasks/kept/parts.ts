/** What `Tasks` tells its parts. A part registers once, and has the methods that concern it. */
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Task } from '../life/task.js';

export interface TaskPart {
  /** An event that this shard has written is safe. */
  changed?(task: Task): void;
  /** The task has come from the journal, from a copy or from another home. */
  adopted?(task: Task, now: number): void;
  /** Returns true if the message is a kept message of this part. Unless it `isRestored`, the home serves already. */
  entered?(home: Home, entry: MailboxEntry, isRestored: boolean): boolean;
  /** The home is outranked or shut. */
  close?(home: Home): void;
  /** The homes in which the part keeps values of this tenant, each with a function that deletes and counts them. */
  erasures?(tenant: string): Map<Home, (now: number) => Promise<number>>;
  /** Called periodically. */
  check?(now: number): void;
}

/** Each list has only the parts with that method, so a task pays for no other part. */
export class TaskParts {
  readonly #with: { [Name in keyof TaskPart]-?: TaskPart[] } = {
    changed: [],
    adopted: [],
    entered: [],
    close: [],
    erasures: [],
    check: [],
  };

  add(...parts: TaskPart[]): void {
    for (const [name, list] of Object.entries(this.#with)) list.push(...parts.filter((part) => name in part));
  }

  /** This runs for each event of each task, so it makes no iterator. */
  changed(task: Task): void {
    const parts = this.with('changed');
    for (let i = 0; i < parts.length; i++) parts[i].changed(task);
  }

  with<Name extends keyof TaskPart>(name: Name): readonly Required<Pick<TaskPart, Name>>[] {
    return this.#with[name] as Required<Pick<TaskPart, Name>>[];
  }
}
