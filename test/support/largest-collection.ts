/** Runs `work`, and returns the largest size to which it filled a `Map` or a `Set` with strings or numbers. */
export async function largestCollection(work: () => unknown): Promise<number> {
  const { set } = Map.prototype;
  const { add } = Set.prototype;
  let largest = 0;
  function noted<T extends { size: number }>(collection: T, key: unknown): T {
    if (typeof key !== 'object') largest = Math.max(largest, collection.size);
    return collection;
  }
  // `mock.method` would keep the arguments and the stack of each call.
  Map.prototype.set = function (key, value) {
    return noted(set.call(this, key, value), key);
  };
  Set.prototype.add = function (key) {
    return noted(add.call(this, key), key);
  };
  try {
    await work();
  } finally {
    Map.prototype.set = set;
    Set.prototype.add = add;
  }
  return largest;
}
