/** A promise that tells when somebody waits for it. `await` calls `then` of a subclass, and so does `Promise.all`. */
export class WatchedPromise<T> extends Promise<T> {
  #onAwait: (() => void) | undefined;

  static of<T>(promise: Promise<T>, onAwait: () => void): Promise<T> {
    const watched = new WatchedPromise<T>((resolve) => resolve(promise));
    watched.#onAwait = onAwait;
    return watched;
  }

  // biome-ignore lint/suspicious/noThenProperty: it is a promise
  override then<A = T, B = never>(
    onValue?: ((value: T) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.#onAwait?.();
    return super.then(onValue, onError);
  }
}
