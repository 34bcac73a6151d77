// Ties requests to rendering: a request starts when a view first uses it and ends when no view does.

export class Subscriptions {
  /** @type {Map<string, { remote: Remote<unknown>, abort: AbortController, used: boolean }>} */
  #active = new Map();
  #onChange;

  /** @param {() => void} onChange */
  constructor(onChange) {
    this.#onChange = onChange;
  }

  /**
   * The current state of the subscription named `key`. Calls `start` if there is none.
   * @template T
   * @param {string} key
   * @param {(feed: Feed<T>) => unknown} start
   */
  use(key, start) {
    const entry = this.#active.get(key) ?? { remote: {}, abort: new AbortController(), used: true };
    entry.used = true;
    if (!this.#active.has(key)) {
      this.#active.set(key, entry);
      /** @param {Remote<unknown>} remote */
      const update = (remote) => {
        entry.remote = remote;
        this.#onChange();
      };
      start({
        signal: entry.abort.signal,
        publish: (value) => update({ value }),
        fail: (error) => update({ ...entry.remote, error }),
        sleep: (ms) => new Promise((resolve) => setTimeout(resolve, ms)),
      });
    }
    return /** @type {Remote<T>} */ (entry.remote);
  }

  /**
   * Keeps the subscriptions whose key starts with `prefix`, without starting one.
   * @param {string} prefix
   */
  retain(prefix) {
    for (const [key, entry] of this.#active) entry.used ||= key.startsWith(prefix);
  }

  /**
   * The errors of the subscriptions in use whose key starts with `prefix`.
   * @param {string} prefix
   */
  errors(prefix) {
    return [...this.#active].flatMap(
      ([key, { used, remote }]) => (used && key.startsWith(prefix) && remote.error) || [],
    );
  }

  /** Ends the subscriptions that were not used since the last call. */
  sweep() {
    for (const [key, entry] of this.#active) {
      if (!entry.used) {
        entry.abort.abort();
        this.#active.delete(key);
      }
      entry.used = false;
    }
  }
}
