// Finds the jobs whose webhook is not delivered yet, without reading the others.
//
// `web/outbox.json` says: of the jobs submitted before `since_unix_ms`, only `jobs` still need a
// message. A service that starts continues from there. Each instance finds all jobs by itself, so
// it does not matter which one has written last.

import { isOver } from "./job.ts";
import type { JobIndex } from "./job-index.ts";
import { keys } from "./records.ts";
import type { Store } from "./s3.ts";
import type { WebhookSettings } from "./shared-settings.ts";
import { isStalled, Webhook, WINDOW_MS } from "./webhook.ts";

const KEY = "web/outbox.json";
/** A marker can be written this long after its time. Later ones are found while they are open. */
const LATE_MS = 5 * 60_000;
/** Limits the search after the webhook was turned off for a long time. */
const LOOK_BACK_MS = 7 * WINDOW_MS;

interface Stored {
  since_unix_ms: number;
  jobs: string[];
}

interface Needs {
  store: Store;
  index: JobIndex;
  buckets: { results: string; cluster: string };
}

export class Outbox {
  readonly #needs: Needs;
  readonly #webhook: Webhook;
  #sinceUnixMs: number | undefined;
  /** Job → when to read it again. */
  readonly #waiting = new Map<string, number>();
  /** The markers after `#sinceUnixMs` that the last pass has seen. */
  #seen = new Set<string>();
  /** Open jobs whose stall needs no further attempt before this time. */
  readonly #stalled = new Map<string, number>();
  #written = "";

  constructor(needs: Needs) {
    this.#needs = needs;
    this.#webhook = new Webhook(needs.store, needs.buckets.results);
  }

  /** Sends the messages that are due. */
  async pass(settings: WebhookSettings): Promise<{ hasOpenJobs: boolean }> {
    const { store, index, buckets } = this.#needs;
    await this.#find();
    let hasOpenJobs = false;
    for (const [id, due] of this.#waiting) {
      if (due > Date.now()) continue;
      const job = await index.recent(id);
      if (job && !isOver(job)) {
        hasOpenJobs = true;
        if (!isStalled(job) || (this.#stalled.get(id) ?? 0) > Date.now()) continue;
        this.#stalled.set(id, (await this.#webhook.deliver(job, settings)) ?? Infinity);
        continue;
      }
      this.#stalled.delete(id);
      const next = job && (await this.#webhook.deliver(job, settings));
      if (next) this.#waiting.set(id, next);
      else this.#waiting.delete(id);
    }
    const stored = { since_unix_ms: this.#sinceUnixMs, jobs: [...this.#waiting.keys()] };
    const text = JSON.stringify(stored);
    if (text !== this.#written) await store.put(buckets.cluster, KEY, text);
    this.#written = text;
    return { hasOpenJobs };
  }

  /** Adds the jobs that are new since the last pass. */
  async #find(): Promise<void> {
    const { store, index, buckets } = this.#needs;
    const add = (id: string) => this.#waiting.set(id, this.#waiting.get(id) ?? 0);
    if (this.#sinceUnixMs === undefined) {
      const text = await store.read(buckets.cluster, KEY);
      const stored = text ? (JSON.parse(text) as Stored) : undefined;
      stored?.jobs.forEach(add);
      this.#sinceUnixMs = stored?.since_unix_ms ?? Date.now() - WINDOW_MS;
    }
    const since = Math.max(this.#sinceUnixMs, Date.now() - LOOK_BACK_MS);
    const seen = new Set<string>();
    let newest = 0;
    for await (const { key, job, submittedUnixMs } of index.markers(keys.NEWEST)) {
      if (submittedUnixMs < since) break;
      if (!this.#seen.has(key)) add(job);
      seen.add(key);
      // The clock of an uploader can be ahead.
      if (submittedUnixMs <= Date.now()) newest = Math.max(newest, submittedUnixMs);
    }
    for (const { job } of await index.open()) add(job);
    this.#seen = seen;
    this.#sinceUnixMs = Math.max(this.#sinceUnixMs, newest - LATE_MS);
  }
}
