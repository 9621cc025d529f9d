// Bounds how many requests one caller has open at S3, and for how long a response waits for them.

import { log } from "./log.ts";

/** A response waits this long for its work. A load balancer ends a silent request after 60 s. */
export const PATIENCE_MS = 5000;
const CONCURRENCY = 16;

/** Calls `read` for several items at a time, and returns the results in the order of the items. */
export async function mapConcurrently<Item, Result>(
  items: Item[],
  read: (item: Item) => Promise<Result>,
): Promise<Result[]> {
  const queue = items.entries();
  const results: Result[] = [];
  let hasFailed = false;

  const drainQueue = async () => {
    for (const [index, item] of queue) {
      if (hasFailed) return;
      results[index] = await read(item);
    }
  };

  try {
    await Promise.all(Array.from({ length: CONCURRENCY }, drainQueue));
  } catch (error) {
    hasFailed = true;
    throw error;
  }
  return results;
}

/** Returns undefined if the work takes long. It then goes on, and its failure is only logged. */
export async function waitBriefly<Result>(work: Promise<Result>): Promise<Result | undefined> {
  const timeout = Promise.withResolvers<undefined>();
  const timer = setTimeout(() => {
    work.catch((error: unknown) => log.warn("work failed after its response", { error }));
    timeout.resolve(undefined);
  }, PATIENCE_MS);
  return Promise.race([work, timeout.promise]).finally(() => clearTimeout(timer));
}
