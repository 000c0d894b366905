/**
 * A `Map` for values that soon leave again. A busy `Map` outgrows its table all the time, and V8 keeps the old tables
 * with all their values until a full collection. That can cost an engine a third of its time. Here each value lies in a
 * box, which is emptied when the value leaves. Browsers load this file: no Node built-ins.
 */
export class FleetingMap<K extends string | number, V> {
  private readonly boxes = new Map<K, { value: V | undefined }>();

  get size(): number {
    return this.boxes.size;
  }

  get(key: K): V | undefined {
    return this.boxes.get(key)?.value;
  }

  set(key: K, value: V): void {
    const box = this.boxes.get(key);
    if (box === undefined) this.boxes.set(key, { value });
    else box.value = value;
  }

  delete(key: K): void {
    const box = this.boxes.get(key);
    if (box === undefined) return;
    box.value = undefined;
    this.boxes.delete(key);
  }

  /** As in a `Map`, the oldest come first, and the map may change meanwhile. */
  *values(): Generator<V> {
    for (const { value } of this.boxes.values()) yield value!;
  }
}
