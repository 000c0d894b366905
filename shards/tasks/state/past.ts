/**
 * Bounds the *retired* writes. A fork needs the values that tasks have replaced, and a deletion must outlast the old
 * messages that another home may still bring. Retired writes take nobody's room, because the oldest give way.
 */
import type { Home } from '../../stored/mailboxes/home.js';
import type { Write } from './write.js';

/** The retired writes of one mailbox with their sizes, oldest first. */
interface OfHome {
  readonly sizes: Map<Write, number>;
  bytes: number;
}

export class Past {
  readonly #all = new Set<Write>();
  readonly #byHome = new WeakMap<Home, OfHome>();

  add(write: Write, size: number): void {
    const ofHome = this.#byHome.getOrInsertComputed(write.home, () => ({ sizes: new Map(), bytes: 0 }));
    ofHome.sizes.set(write, size);
    ofHome.bytes += size;
    this.#all.add(write);
  }

  delete(write: Write): void {
    if (!this.#all.delete(write)) return;
    const ofHome = this.#byHome.get(write.home)!;
    ofHome.bytes -= ofHome.sizes.get(write)!;
    ofHome.sizes.delete(write);
  }

  /** The oldest writes, while `home` has more than `maxBytes` or the shard more than `maxCount`. The caller must delete each. */
  *surplus(home: Home, maxBytes: number, maxCount: number): Generator<Write> {
    const ofHome = this.#byHome.get(home)!;
    while (ofHome.bytes > maxBytes) yield ofHome.sizes.keys().next().value!;
    while (this.#all.size > maxCount) yield this.#all.values().next().value!;
  }
}
