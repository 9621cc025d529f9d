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
import { BlockList, isIP } from "node:net";
import type { LookupFunction } from "node:net";
import { log } from "./log.ts";
import { keys } from "./records.ts";
import type { Store } from "./s3.ts";
import type { Job } from "./schema.ts";
import type { WebhookSettings } from "./shared-settings.ts";

/** Retries end after a day. */
export const WINDOW_MS = 24 * 3600 * 1000;
const FIRST_PAUSE_MS = 60_000;
const TIMEOUT_MS = 15_000;

/** `webhook.json`. */
interface Record {
  attempts: number;
  /** Null: the message has arrived. */
  next_unix_ms: number | null;
}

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
    if (!isStalled(job) && (job.closed_unix_ms ?? 0) < Date.now() - WINDOW_MS) return null;
    return this.#attempt(job, settings).catch((error: unknown) => {
      log.warn("the record of a webhook cannot be read or written", { job: job.job, error });
      return Date.now() + FIRST_PAUSE_MS;
    });
  }

  async #attempt(job: Job, settings: WebhookSettings): Promise<number | null> {
    const key = `${keys.records(job.job)}webhook${isStalled(job) ? "-stalled" : ""}.json`;
    const found = await this.#store.readVersion(this.#results, key);
    const last = found ? (JSON.parse(found.text) as Record) : { attempts: 0, next_unix_ms: 0 };
    if (last.next_unix_ms === null || last.next_unix_ms > Date.now()) return last.next_unix_ms;
    const next_unix_ms = Date.now() + FIRST_PAUSE_MS * 2 ** last.attempts;
    const mine = JSON.stringify({ attempts: last.attempts + 1, next_unix_ms });
    const isMine = found
      ? await this.#store.replace(this.#results, key, mine, found.etag)
      : await this.#store.putIfAbsent(this.#results, key, mine);
    if (!isMine) return next_unix_ms;
    try {
      await send(settings, idOf(job), messageOf(job));
    } catch (error) {
      log.warn("webhook failed", {
        job: job.job,
        attempt: last.attempts + 1,
        next: new Date(next_unix_ms).toISOString(),
        error,
      });
      return next_unix_ms;
    }
    await this.#store.put(
      this.#results,
      key,
      JSON.stringify({ attempts: last.attempts + 1, next_unix_ms: null }),
    );
    return null;
  }
}

/** The fields of a job in its message. */
const FIELDS = [
  "job",
  "owner",
  "state",
  "file",
  "recipe",
  "reason",
  "duration_s",
  "submitted_unix_ms",
  "closed_unix_ms",
  "outputs",
] as const satisfies (keyof Job)[];

export function isStalled(job: Job): boolean {
  return job.state === "processing" && job.reason !== null && !job.outputs.length;
}

/** The id of the message about the job's current state. */
function idOf(job: Job): string {
  return isStalled(job) ? `${job.job}-stalled` : job.job;
}

function messageOf(job: Job): string {
  return JSON.stringify({
    type: isStalled(job) ? "job.stalled" : `job.${job.state}`,
    timestamp: new Date(job.closed_unix_ms ?? Date.now()).toISOString(),
    data: Object.fromEntries(FIELDS.map((field) => [field, job[field]])),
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
  if (status < 200 || status > 299) throw new Error(`the address answered ${status}`);
}

const PRIVATE = new BlockList();
const NETWORKS =
  "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 " +
  "192.168.0.0/16 198.18.0.0/15 224.0.0.0/3 " +
  "::/127 64:ff9b::/96 fc00::/7 fe80::/10 ff00::/8";
for (const network of NETWORKS.split(" ")) {
  const [address = "", bits] = network.split("/");
  PRIVATE.addSubnet(address, Number(bits), isIP(address) === 6 ? "ipv6" : "ipv4");
}

export function isPrivate(address: string): boolean {
  return PRIVATE.check(address, isIP(address) === 6 ? "ipv6" : "ipv4");
}

const refused = (address: string) =>
  new Error(`${address} is a private address; allow_private in the settings allows it`);

/**
 * Checks the address of the connection itself, because a name can get a new address after a check.
 */
const publicOnly: LookupFunction = (host, options, done) => {
  lookup(host, { ...options, all: true }, (error, found) => {
    const bad = found?.find(({ address }) => isPrivate(address));
    if (error ?? bad) done(error ?? refused(bad?.address ?? ""), []);
    else if (options.all) done(null, found);
    else done(null, found[0]?.address ?? "", found[0]?.family);
  });
};

/** `fetch` cannot check the address, and would follow redirects. */
function post(
  url: URL,
  headers: http.OutgoingHttpHeaders,
  body: string,
  allowPrivate: boolean,
): Promise<number> {
  return new Promise((done, fail) => {
    const host = url.hostname.replace(/^\[|\]$/g, "");
    if (!allowPrivate && isIP(host) && isPrivate(host)) return fail(refused(host));
    const check = allowPrivate ? {} : { lookup: publicOnly };
    // Always a new connection, because an open one may have been made without the check.
    const options = {
      method: "POST",
      headers,
      agent: false,
      signal: AbortSignal.timeout(TIMEOUT_MS),
      ...check,
    };
    const request = (url.protocol === "https:" ? https : http).request(url, options, (answer) => {
      answer.resume();
      done(answer.statusCode ?? 0);
    });
    request.on("error", fail);
    request.end(body);
  });
}
