// Results of reads from S3, so that many callers cause few requests.

interface Read<T> {
  /** As `performance.now()`. Infinity: it waits for the read before it. */
  began: number;
  result: Promise<T>;
  /** The result of the last read that has succeeded. */
  last: T | undefined;
}

export class Recent<T> {
  readonly #reads = new Map<string, Read<T>>();
  readonly #capacity: number;

  constructor(capacity: number) {
    this.#capacity = capacity;
  }

  /** The result of a read that began at most `maxAgeMs` ago. `read` gets the last result. */
  get(key: string, maxAgeMs: number, read: (last: T | undefined) => Promise<T>): Promise<T> {
    let old = this.#reads.get(key);
    if (old && performance.now() - old.began < maxAgeMs) return old.result;
    const run = async () => {
      next.began = performance.now();
      next.last = old?.last;
      // Otherwise each read would keep all earlier ones in memory.
      old = undefined;
      try {
        return (next.last = await read(next.last));
      } catch (error) {
        next.began = -Infinity;
        throw error;
      }
    };
    // One read of a key runs at a time. Two could replace a new state with an old one.
    const result = Promise.resolve(old?.result).then(run, run);
    const next: Read<T> = { began: Infinity, result, last: old?.last };
    this.#reads.delete(key);
    this.#reads.set(key, next);
    if (this.#reads.size > this.#capacity) this.#reads.delete(this.#reads.keys().next().value!);
    return result;
  }

  last(key: string): T | undefined {
    return this.#reads.get(key)?.last;
  }

  /** The next `get` reads again. */
  expire(key: string): void {
    const read = this.#reads.get(key);
    if (read && read.began !== Infinity) read.began = -Infinity;
  }

  expireAll(): void {
    for (const key of this.#reads.keys()) this.expire(key);
  }
}
