// Sends a message to the administrator's address when a job has ended, and when it makes no
// progress for the first time. Messages are signed as https://www.standardwebhooks.com specifies.
//
// `jobs/JOB/webhook.json` has the time of the next attempt. Then each instance of the service tries
// to replace this object. Only one succeeds, and sends the message. If it dies, another one retries
// after the pause. The message `job.stalled` has its own object, `webhook-stalled.json`.

import { createHmac } from "node:crypto";
import { lookup } from "node:dns";
import * as http from "node:http";
import * as https from "node:https";
import { isIP } from "node:net";
import type { LookupFunction } from "node:net";
import { log } from "./log.ts";
import { getIpFamily, parseNetworks } from "./proxies.ts";
import { parseRecord } from "./record-store.ts";
import { keys } from "./records.ts";
import type { WebhookSettings } from "./records.ts";
import type { Store } from "./s3.ts";
import type { Job } from "./schema.ts";

/** Retries end after a day. */
export const RETRY_WINDOW_MS = 24 * 3600 * 1000;
const FIRST_RETRY_DELAY_MS = 60_000;
const TIMEOUT_MS = 15_000;

/** Jobs wait for these reasons whenever the workers start from zero, or many uploads arrive. */
const ORDINARY_WAITS: Job["reason_code"][] = ["no_worker", "queued", "unplanned"];
/** This is three times as long as a worker may take to start by default. */
const ORDINARY_WAIT_MS = 15 * 60_000;

export class Webhook {
  readonly #store: Store;
  readonly #results: string;

  constructor(store: Store, resultsBucket: string) {
    this.#store = store;
    this.#results = resultsBucket;
  }

  /**
   * Sends the message about a job that is over or stalled, if it is due. Returns when the next
   * attempt is due, or null if there is none.
   */
  async deliver(job: Job, settings: WebhookSettings): Promise<number | null> {
    if (!isStalled(job) && (job.closed_unix_ms ?? 0) < Date.now() - RETRY_WINDOW_MS) return null;
    return this.#attempt(job, settings).catch((error: unknown) => {
      log.warn("the record of a webhook cannot be read or written", { job: job.job, error });
      return Date.now() + FIRST_RETRY_DELAY_MS;
    });
  }

  async #attempt(job: Job, settings: WebhookSettings): Promise<number | null> {
    const key = `${keys.records(job.job)}webhook${isStalled(job) ? "-stalled" : ""}.json`;
    const stored = await this.#store.readVersion(this.#results, key);
    // After damage the message is sent again, because receivers must expect repetitions anyway.
    const record = stored && parseRecord("WebhookDelivery", key, stored.text);
    const previous = record ?? { attempts: 0, next_unix_ms: 0 };
    const dueUnixMs = previous.next_unix_ms ?? null;
    if (dueUnixMs === null || dueUnixMs > Date.now()) return dueUnixMs;

    const attempts = previous.attempts + 1;
    const next_unix_ms = Date.now() + FIRST_RETRY_DELAY_MS * 2 ** previous.attempts;
    const claim = JSON.stringify({ attempts, next_unix_ms });
    const isClaimed = stored
      ? await this.#store.replace(this.#results, key, claim, stored.etag)
      : await this.#store.putIfAbsent(this.#results, key, claim);
    if (!isClaimed) return next_unix_ms;

    try {
      await send(settings, getMessageId(job), buildMessage(job));
    } catch (error) {
      log.warn("webhook failed", {
        job: job.job,
        attempt: attempts,
        next: new Date(next_unix_ms).toISOString(),
        error,
      });
      return next_unix_ms;
    }
    await this.#store.put(this.#results, key, JSON.stringify({ attempts, next_unix_ms: null }));
    return null;
  }
}

const MESSAGE_FIELDS = [
  "job",
  "owner",
  "state",
  "file",
  "recipe",
  "reason",
  "duration_s",
  "cpu_s",
  "submitted_unix_ms",
  "closed_unix_ms",
  "outputs",
] as const satisfies (keyof Job)[];

export function isStalled(job: Job): boolean {
  if (job.state !== "processing" || job.reason_code === null || job.outputs.length) return false;

  const isOverdue = Date.now() - job.submitted_unix_ms > ORDINARY_WAIT_MS;
  return isOverdue || !ORDINARY_WAITS.includes(job.reason_code);
}

function getMessageId(job: Job): string {
  return isStalled(job) ? `${job.job}-stalled` : job.job;
}

function buildMessage(job: Job): string {
  return JSON.stringify({
    type: isStalled(job) ? "job.stalled" : `job.${job.state}`,
    timestamp: new Date(job.closed_unix_ms ?? Date.now()).toISOString(),
    data: Object.fromEntries(MESSAGE_FIELDS.map((field) => [field, job[field]])),
  });
}

/** All attempts have the same id, so that a receiver can ignore repeated messages. */
async function send(settings: WebhookSettings, id: string, body: string): Promise<void> {
  const timestamp = String(Math.floor(Date.now() / 1000));
  const key = Buffer.from(settings.secret.replace(/^whsec_/, ""), "base64");
  const signature = createHmac("sha256", key).update(`${id}.${timestamp}.${body}`).digest("base64");
  const headers = {
    "content-type": "application/json",
    "webhook-id": id,
    "webhook-timestamp": timestamp,
    "webhook-signature": `v1,${signature}`,
  };
  const status = await post(new URL(settings.url), headers, body, settings.allow_private);
  if (status < 200 || status > 299) throw new Error(`the receiver responded with ${status}`);
}

const PRIVATE_NETWORKS = parseNetworks(
  "0.0.0.0/8,10.0.0.0/8,100.64.0.0/10,127.0.0.0/8,169.254.0.0/16,172.16.0.0/12,192.0.0.0/24," +
    "192.168.0.0/16,198.18.0.0/15,224.0.0.0/3," +
    "::/127,64:ff9b::/96,fc00::/7,fe80::/10,ff00::/8",
);

export function isPrivate(address: string): boolean {
  return PRIVATE_NETWORKS.check(address, getIpFamily(address));
}

const createPrivateAddressError = (address: string) =>
  new Error(`${address} is a private address; allow_private in the settings allows it`);

/**
 * Checks the address of the connection itself, because a name can get a new address after a check.
 */
const lookUpPublicAddress: LookupFunction = (host, options, callback) => {
  lookup(host, { ...options, all: true }, (error, addresses) => {
    if (error) return callback(error, []);

    const forbidden = addresses.find(({ address }) => isPrivate(address));
    if (forbidden) callback(createPrivateAddressError(forbidden.address), []);
    else if (options.all) callback(null, addresses);
    else callback(null, addresses[0]?.address ?? "", addresses[0]?.family);
  });
};

/**
 * Returns the HTTP status. It avoids `fetch`, which cannot check the address and follows redirects.
 */
function post(
  url: URL,
  headers: http.OutgoingHttpHeaders,
  body: string,
  allowPrivate: boolean,
): Promise<number> {
  return new Promise((resolve, reject) => {
    const host = url.hostname.replace(/^\[|\]$/g, "");
    if (!allowPrivate && isIP(host) && isPrivate(host)) {
      return reject(createPrivateAddressError(host));
    }

    const check = allowPrivate ? {} : { lookup: lookUpPublicAddress };
    // Connections are never reused, because an open one may have been made without the check.
    const options = {
      method: "POST",
      headers,
      agent: false,
      signal: AbortSignal.timeout(TIMEOUT_MS),
      ...check,
    };
    const request = (url.protocol === "https:" ? https : http).request(url, options, (response) => {
      response.resume();
      resolve(response.statusCode ?? 0);
    });
    request.on("error", reject);
    request.end(body);
  });
}
