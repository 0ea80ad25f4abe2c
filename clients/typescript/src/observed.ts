// A promise that reports whether any code waits for its value, which distinguishes an abandoned task from a prefetch.

/** `await` calls `then` on a subclass of Promise, whereas it bypasses the `then` of a native promise. */
class ObservedPromise<T> extends Promise<T> {
  onWait: (() => void) | undefined;

  // biome-ignore lint/suspicious/noThenProperty: this class is a promise.
  override then<A = T, B = never>(
    fulfilled?: ((value: T) => A | PromiseLike<A>) | null,
    rejected?: ((reason: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    const derived = super.then(fulfilled, rejected) as ObservedPromise<A | B>;
    if (fulfilled) {
      this.onWait?.();
    } else {
      // `catch` does not use the value, but passes it to the derived promise.
      derived.onWait = this.onWait;
    }
    return derived;
  }
}

/** Returns a promise that settles like `source`. Its rejection counts as handled, so the caller must report it. */
export function observed<T>(source: Promise<T>, onWait: () => void): Promise<T> {
  const promise = new ObservedPromise<T>((resolve, reject) => void source.then(resolve, reject));
  promise.catch(() => undefined);
  promise.onWait = onWait;
  return promise;
}
