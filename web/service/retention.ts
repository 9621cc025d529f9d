// Deletes videos after the number of days that is set for their owner.

import type { Accounts } from "./accounts.ts";
import type { Actions } from "./actions.ts";
import type { JobIndex } from "./job-index.ts";
import { log } from "./log.ts";
import { rankOf } from "./markers.ts";
import { keys } from "./records.ts";

const DAY_MS = 24 * 3600 * 1000;

interface Needs {
  index: JobIndex;
  accounts: Accounts;
  actions: Actions;
}

/** Several instances may do this at the same time: to delete a file again does no harm. */
export class Retention {
  readonly #needs: Needs;
  /** Owner → no video expires before this time, as long as the days stay the same. */
  readonly #next = new Map<string, { days: number; unixMs: number }>();

  constructor(needs: Needs) {
    this.#needs = needs;
  }

  async pass(): Promise<void> {
    for (const [owner, days] of await this.#needs.accounts.keepDays()) {
      const next = this.#next.get(owner);
      if (next?.days === days && next.unixMs > Date.now()) continue;
      this.#next.set(owner, { days, unixMs: await this.#deleteExpired(owner, days) });
    }
  }

  /** Returns when to look again. It looks a day ahead, so an idle owner costs a request a day. */
  async #deleteExpired(owner: string, days: number): Promise<number> {
    const { index, actions } = this.#needs;
    const [prefix, keepMs] = [keys.owned_by(owner), days * DAY_MS];
    // The user was removed with all videos.
    if (days === 0) await actions.removeWatermarks(owner);
    let next = Date.now() + DAY_MS;
    for await (const marker of index.markers(prefix, prefix + rankOf(Math.max(0, next - keepMs)))) {
      // A job ends after its submission, so most markers need no further request.
      let expires = marker.submittedUnixMs + keepMs;
      if (expires <= Date.now()) {
        const job = await index.job(marker.job);
        if (job?.owner !== owner) continue;
        expires = job.closed_unix_ms ? job.closed_unix_ms + keepMs : Date.now() + keepMs;
        if (job.closed_unix_ms && expires <= Date.now()) {
          await actions.remove(job.job);
          log.info("expired video deleted", { job: job.job, owner, keep_days: days });
          continue;
        }
      }
      next = Math.min(next, expires);
    }
    return next;
  }
}
