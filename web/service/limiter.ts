// Limits on rates, and on what is held. Each instance of the service counts separately.

import { Refusal } from "./api-error.ts";

/** Keys in memory. Idle ones are removed first. */
const MAX_KEYS = 10_000;

/** A token bucket for each key. */
export class Limiter {
  readonly #burst: number;
  readonly #perSecond: number;
  readonly #spent = new Map<string, { amount: number; at: number }>();

  /** Allows `burst` calls at once, then `perSecond`. */
  constructor(burst: number, perSecond: number) {
    this.#burst = burst;
    this.#perSecond = perSecond;
  }

  /** Counts a call. Throws a refusal with the time to wait if there were too many. */
  take(key: string): void {
    const spent = this.#now(key);
    if (spent + 1 > this.#burst) {
      const wait = Math.ceil((spent + 1 - this.#burst) / this.#perSecond);
      throw new Refusal(
        429,
        "too-many-requests",
        `Too many attempts. Wait ${wait} s and try again.`,
        wait,
      );
    }
    if (this.#spent.size >= MAX_KEYS) this.#forget();
    this.#spent.set(key, { amount: spent + 1, at: performance.now() });
  }

  /** Undoes the last `take`. */
  giveBack(key: string): void {
    this.#spent.set(key, { amount: Math.max(0, this.#now(key) - 1), at: performance.now() });
  }

  #now(key: string): number {
    const { amount, at } = this.#spent.get(key) ?? { amount: 0, at: 0 };
    return Math.max(0, amount - ((performance.now() - at) / 1000) * this.#perSecond);
  }

  #forget(): void {
    for (const key of this.#spent.keys()) if (!this.#now(key)) this.#spent.delete(key);
    if (this.#spent.size >= MAX_KEYS) this.#spent.clear();
  }
}

/** Limits how much each key holds at the same time. */
export class Capacity {
  readonly #limit: number;
  readonly #held = new Map<string, number>();

  constructor(limit: number) {
    this.#limit = limit;
  }

  /** Returns a function that gives the amount back. Throws a refusal if too little is left. */
  take(key: string, amount: number): () => void {
    if ((this.#held.get(key) ?? 0) + amount > this.#limit) {
      const problem = "Too many requests are open. Wait until some have ended, and try again.";
      throw new Refusal(429, "too-many-requests", problem, 1);
    }
    this.#add(key, amount);
    return () => this.#add(key, -amount);
  }

  #add(key: string, amount: number): void {
    const held = (this.#held.get(key) ?? 0) + amount;
    if (held > 0) this.#held.set(key, held);
    else this.#held.delete(key);
  }
}
