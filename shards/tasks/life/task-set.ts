/** A `Set` for tasks that soon leave again, see `FleetingMap`. */
import { FleetingMap } from '../../../lib/queues/fleeting-map.js';
import type { Task } from './task.js';

export class TaskSet {
  readonly #bySerial = new FleetingMap<number, Task>();

  get size(): number {
    return this.#bySerial.size;
  }

  has({ serial }: Task): boolean {
    return this.#bySerial.get(serial) !== undefined;
  }

  add(task: Task): void {
    this.#bySerial.set(task.serial, task);
  }

  delete({ serial }: Task): void {
    this.#bySerial.delete(serial);
  }

  [Symbol.iterator](): Iterator<Task> {
    return this.#bySerial.values();
  }
}
