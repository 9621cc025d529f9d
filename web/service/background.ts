// Background work of the service: webhooks, and the deletion of old videos. While no page and no
// job is open, it causes all requests to S3: at most 5 a minute (tests/cost.test.ts).

import { setTimeout as pause } from "node:timers/promises";
import type { Accounts } from "./accounts.ts";
import type { Actions } from "./actions.ts";
import type { JobIndex } from "./job-index.ts";
import { log } from "./log.ts";
import { Outbox } from "./outbox.ts";
import { Retention } from "./retention.ts";
import type { Store } from "./s3.ts";
import type { SharedSettings } from "./shared-settings.ts";

const WEBHOOK_MS = 5_000;
/** The same while no job is open, and the feed reports nothing. */
const WEBHOOK_IDLE_MS = 60_000;
const RETENTION_MS = 10 * 60_000;

interface Needs {
  index: JobIndex;
  actions: Actions;
  accounts: Accounts;
  settings: SharedSettings;
  store: Store;
  buckets: { results: string; cluster: string };
}

/** Returns a function that stops it. */
export function startBackground(needs: Needs): () => void {
  const end = new AbortController();
  const repeat = async (pauseMs: number, work: () => Promise<void>) => {
    while (!end.signal.aborted) {
      await work().catch((error: unknown) =>
        log.warn("background work failed, retrying", { error }),
      );
      await pause(pauseMs, undefined, { signal: end.signal }).catch(() => undefined);
    }
  };
  const outbox = new Outbox(needs);
  let idleUntil = 0;
  needs.index.watch(() => (idleUntil = 0));
  void repeat(WEBHOOK_MS, async () => {
    if (performance.now() < idleUntil) return;
    idleUntil = performance.now() + WEBHOOK_IDLE_MS;
    const { webhook } = await needs.settings.read();
    if (webhook && (await outbox.pass(webhook)).hasOpenJobs) idleUntil = 0;
  });
  const retention = new Retention(needs);
  void repeat(RETENTION_MS, () => retention.pass());
  return () => end.abort();
}
