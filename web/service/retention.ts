// Deletes videos after the number of days that is set for their owner.

import type { Accounts } from "./accounts.ts";
import type { Actions } from "./actions.ts";
import { isOver } from "./job.ts";
import { log } from "./log.ts";
import type { Job } from "./schema.ts";

const DAY_MS = 24 * 3600 * 1000;

/** Several instances may do this at the same time: to delete a file again does no harm. */
export async function deleteExpired(
  jobs: Job[],
  accounts: Accounts,
  actions: Actions,
): Promise<void> {
  for (const job of jobs) {
    if (!isOver(job) || !job.closed_unix_ms) continue;
    const { keepDays } = await accounts.limits(job.owner);
    if (keepDays === null || job.closed_unix_ms + keepDays * DAY_MS > Date.now()) continue;
    await actions.remove(job.job);
    log.info("expired video deleted", {
      job: job.job,
      owner: job.owner,
      keep_days: keepDays,
    });
  }
}
