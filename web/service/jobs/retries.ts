// Lets a job have one retry with the same changes at a time, whichever instance of the service is
// asked and how often.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { z } from "zod";
import { ApiError } from "../common/api-error.ts";
import { PATIENCE_MS, waitBriefly } from "../common/concurrency.ts";
import { isFinished } from "../model/job-state.ts";
import { sha256 } from "../storage/ids.ts";
import { keys } from "../storage/records.ts";
import type { Store } from "../storage/s3.ts";
import type { JobIndex } from "./job-index.ts";

/** An attempt that is not renewed for this long was interrupted, so a request may continue it. */
const LEASE_MS = 60_000;
const POLL_MS = 200;
const RETRY_AFTER_S = 15;

/** A record `retried*.json` of the job that is retried. It gets `job` once that is submitted. */
const Attempt = z.object({
  request: z.uuid(),
  renewed_unix_ms: z.number(),
  job: z.string().optional(),
});
type Attempt = z.infer<typeof Attempt>;

/** Submits the new job, and returns its id. It can be repeated with the same `request`. */
type Submit = (request: string) => Promise<string>;

export class Retries {
  readonly #store: Store;
  readonly #index: JobIndex;
  readonly #bucket: string;

  constructor(store: Store, index: JobIndex, resultsBucket: string) {
    this.#store = store;
    this.#index = index;
    this.#bucket = resultsBucket;
  }

  /** Returns the job's retry that is open, or else a new one. Throws if that takes long. */
  async ensure(id: string, changes: object, submit: Submit): Promise<string> {
    const json = JSON.stringify(changes);
    const suffix = json === "{}" ? "" : `-${sha256(json).slice(0, 16)}`;
    const key = keys.retried(id).replace(".json", `${suffix}.json`);
    const deadline = performance.now() + PATIENCE_MS;
    for (; performance.now() < deadline; await sleep(POLL_MS)) {
      const stored = await this.#store.readVersion(this.#bucket, key);
      const last = stored && parseAttempt(stored.text);
      const job = last?.job ? await this.#index.get(last.job) : undefined;
      if (job && !isFinished(job)) return job.job;
      if (last && !last.job && last.renewed_unix_ms > Date.now() - LEASE_MS) continue;

      const request = last && !last.job ? last.request : randomUUID();
      const claim = JSON.stringify({ request, renewed_unix_ms: Date.now() } satisfies Attempt);
      const isClaimed = stored
        ? await this.#store.replace(this.#bucket, key, claim, stored.etag)
        : await this.#store.putIfAbsent(this.#bucket, key, claim);
      if (!isClaimed) continue;

      const newId = await waitBriefly(this.#run(key, request, submit));
      if (newId) return newId;
      break;
    }

    const message = "The original is being copied. The new video appears when that is done.";
    throw new ApiError(409, "retry-pending", message, RETRY_AFTER_S);
  }

  async #run(key: string, request: string, submit: Submit): Promise<string> {
    // The condition keeps the record from coming back after its job was deleted.
    const renew = async (renewed_unix_ms: number, job?: string) => {
      const stored = await this.#store.readVersion(this.#bucket, key);
      if (!stored || parseAttempt(stored.text)?.job) return;
      const attempt: Attempt = { request, renewed_unix_ms, job };
      await this.#store.replace(this.#bucket, key, JSON.stringify(attempt), stored.etag);
    };

    const timer = setInterval(() => renew(Date.now()).catch(() => undefined), LEASE_MS / 3);
    try {
      const job = await submit(request).finally(() => clearInterval(timer));
      await renew(Date.now(), job);
      return job;
    } catch (error) {
      // After any other error the job may exist, so the next attempt needs the same `request`.
      if (error instanceof ApiError) await this.#store.delete(this.#bucket, [key]);
      else await renew(0);
      throw error;
    }
  }
}

function parseAttempt(text: string): Attempt | undefined {
  try {
    return Attempt.parse(JSON.parse(text));
  } catch {
    return undefined;
  }
}
