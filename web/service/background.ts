// Background tasks: completing uploads and deletions, delivering webhooks and deleting expired
// videos. While no browser is connected and no job is open, only they call S3, at most 5 times a
// minute (tests/cost.test.ts).

import { setTimeout as sleep } from "node:timers/promises";
import type { Accounts } from "./access/accounts.ts";
import { log } from "./common/log.ts";
import type { JobActions } from "./jobs/actions.ts";
import { MIN_PAUSE_MS } from "./jobs/arrivals.ts";
import type { Arrivals } from "./jobs/arrivals.ts";
import type { JobIndex } from "./jobs/job-index.ts";
import { Outbox } from "./jobs/outbox.ts";
import { Retention } from "./jobs/retention.ts";
import type { Uploads } from "./jobs/uploads.ts";
import type { Store } from "./storage/s3.ts";
import type { SharedSettings } from "./storage/shared-settings.ts";

const WEBHOOK_INTERVAL_MS = 5_000;
/** This interval applies while no job is open and the feed reports nothing. */
const IDLE_WEBHOOK_INTERVAL_MS = 60_000;
const RETENTION_INTERVAL_MS = 10 * 60_000;
/** If an instance of the service dies, another one waits for its uploads after this time. */
const ADOPTION_INTERVAL_MS = 2 * 60_000;

interface Dependencies {
  index: JobIndex;
  actions: JobActions;
  accounts: Accounts;
  uploads: Uploads;
  arrivals: Arrivals;
  settings: SharedSettings;
  store: Store;
  buckets: { results: string; cluster: string };
}

/** Returns a function that stops the tasks. */
export function startBackgroundTasks(dependencies: Dependencies): () => void {
  const shutdown = new AbortController();
  const repeat = async (intervalMs: number, work: () => Promise<void>) => {
    while (!shutdown.signal.aborted) {
      await work().catch((error: unknown) =>
        log.warn("background work failed, retrying", { error }),
      );
      await sleep(intervalMs, undefined, { signal: shutdown.signal }).catch(() => undefined);
    }
  };

  const { arrivals, uploads } = dependencies;
  void repeat(ADOPTION_INTERVAL_MS, () => arrivals.adoptAll());
  void repeat(MIN_PAUSE_MS, () =>
    arrivals.checkDue((upload, isOverdue) => uploads.checkArrival(upload, isOverdue)),
  );

  const outbox = new Outbox(dependencies);
  let idleUntil = 0;
  dependencies.index.watch(() => (idleUntil = 0));
  void repeat(WEBHOOK_INTERVAL_MS, async () => {
    if (performance.now() < idleUntil) return;
    idleUntil = performance.now() + IDLE_WEBHOOK_INTERVAL_MS;
    const { webhook } = await dependencies.settings.read();
    if (!webhook) return;
    const { hasOpenJobs } = await outbox.deliverDue(webhook);
    if (hasOpenJobs) idleUntil = 0;
  });

  const retention = new Retention(dependencies);
  void repeat(RETENTION_INTERVAL_MS, () => retention.deleteExpired());
  void repeat(RETENTION_INTERVAL_MS, () => dependencies.actions.resumeDeletions());
  return () => shutdown.abort();
}
