// Finds jobs by their markers and reads their records. Nothing here lists all jobs, and nothing is
// read unless somebody asks.

import type { Accounts } from "./accounts.ts";
import { isJobId, isVisible, shareKey } from "./ids.ts";
import type { Settings } from "./ids.ts";
import { computeJobId, inputOwner, isUpload } from "./input.ts";
import { isCurrent, isOver, jobOf, submittedNow } from "./job.ts";
import type { Records, Share } from "./job.ts";
import { log } from "./log.ts";
import { markersOf, parseMarker } from "./markers.ts";
import type { Marker } from "./markers.ts";
import { Recent } from "./read-cache.ts";
import { keys, SHARED } from "./records.ts";
import type { Closed, JobResult, Live, Plan, Submitted } from "./records.ts";
import type { Store } from "./s3.ts";
import type { Job, Snapshot } from "./schema.ts";

/** Jobs on one page. */
export const PAGE = 30;
/** Jobs that are read at the same time. */
const PARALLEL = 16;
/** How old the state of an open job, or a list, can be. */
export const FRESH_MS = 700;
/** The same while the feed reports new records. Then reads only find deletions and lost events. */
const FRESH_WITH_FEED_MS = 10_000;
/** The same for a closed job. Only its link can change. */
const CLOSED_MS = 10_000;
/** Markers change at most this long after a record, and the feed does not report them. */
const MARKERS_MS = 3000;

type Buckets = { uploads: string; results: string; cluster: string };

interface Entry extends Records {
  /** Key of a record → ETag of the version that was read. */
  etags: Map<string, string>;
  job: Job;
}

export class JobIndex {
  readonly #store: Store;
  readonly #buckets: Buckets;
  readonly #accounts: Accounts;
  readonly #entries = new Recent<Entry | undefined>(5000);
  /** Prefix → the keys of `open/`, or the first ones of an owner. */
  readonly #lists = new Recent<string[]>(1000);
  readonly #listeners = new Set<() => void>();
  #hasFeed = false;
  /** Until then markers can change without an event, as `performance.now()`. */
  #unsettledUntil = 0;

  constructor(store: Store, buckets: Buckets, accounts: Accounts) {
    this.#store = store;
    this.#buckets = buckets;
    this.#accounts = accounts;
  }

  /** A job as S3 has it now, or had it at most `maxAgeMs` ago. */
  async job(id: string, maxAgeMs = 0): Promise<Job | undefined> {
    if (!isJobId(id)) return undefined;
    return (await this.#entries.get(id, maxAgeMs, (last) => this.#read(id, last)))?.job;
  }

  /** A job as an open page shows it. */
  recent(id: string, closedMs = CLOSED_MS): Promise<Job | undefined> {
    const openMs = this.#hasFeed ? FRESH_WITH_FEED_MS : FRESH_MS;
    return this.job(id, this.#entries.last(id)?.closed ? closedMs : openMs);
  }

  /** The uploaded object of a job that was just read. */
  source(id: string): Submitted | undefined {
    return this.#entries.last(id)?.submitted;
  }

  /** What can be played of a broadcast that was just read. */
  live(id: string): Live | undefined {
    return this.#entries.last(id)?.result?.live ?? undefined;
  }

  /**
   * One page of the jobs that a user can see, newest first. `after` is `next` of the page before.
   * The first page also has all open jobs.
   */
  async page(user: string, after?: string, closedMs = CLOSED_MS): Promise<Snapshot> {
    const lists = await Promise.all(
      [user, SHARED].map(keys.owned_by).map((prefix) => {
        // The dot sorts after the hyphen that follows the position in a key.
        if (after) return this.#list(prefix, PAGE + 1, `${prefix}${after}.`);
        return this.#lists.get(prefix, this.#listMs(), () => this.#list(prefix, PAGE + 1));
      }),
    );
    const markers = lists.flat().flatMap((key) => parseMarker(key) ?? []);
    markers.sort((a, b) => (a.position < b.position ? -1 : 1));
    const open = after ? [] : await this.#open(this.#listMs());
    const ids = new Set([
      ...markers.slice(0, PAGE).map(({ job }) => job),
      ...open.filter((job) => isVisible(job, user)).map(({ job }) => job),
    ]);
    const jobs = await found([...ids], (id) => this.recent(id, closedMs));
    return {
      now_unix_ms: Date.now(),
      jobs: jobs.filter((job) => isVisible(job, user)).sort(newestFirst),
      next: markers.length > PAGE ? markers[PAGE - 1]!.position : null,
    };
  }

  /** The jobs of all users that are open now. Their states can be old. */
  open(): Promise<Job[]> {
    return this.#open(0);
  }

  async #open(maxAgeMs: number): Promise<Job[]> {
    const markers = await this.#lists.get(keys.OPEN, maxAgeMs, () => this.#list(keys.OPEN));
    const jobs = await found(markers, async (key) => {
      const id = key.slice(keys.OPEN.length);
      return this.#entries.last(id)?.job ?? this.recent(id);
    });
    return jobs.filter((job) => !isOver(job));
  }

  /** The markers with this prefix, newest first. Each thousand of them costs a request. */
  async *markers(prefix: string, after?: string): AsyncGenerator<Marker> {
    for await (const { key } of this.#store.each(this.#buckets.results, prefix, { after })) {
      const marker = parseMarker(key);
      if (marker) yield marker;
    }
  }

  /**
   * Makes an upload visible as a job immediately. Returns its id. A repeated call changes nothing.
   */
  async register(key: string, etag: string, bytes: number, settings: Settings): Promise<string> {
    const { uploads, results } = this.#buckets;
    const record = submittedNow(uploads, key, etag, bytes, settings);
    const id = record.job;
    await this.#store.putIfAbsent(results, keys.submitted(id), JSON.stringify(record));
    // The Lambda `register` may have been first, with another time.
    const stored = (await this.job(id)) && this.source(id);
    if (!stored) throw new Error(`${keys.submitted(id)} cannot be read back`);
    await Promise.all(markersOf(stored).map((marker) => this.#store.put(results, marker, "")));
    // `publish` does not delete the marker again.
    if ((await this.job(id))?.closed_unix_ms) await this.#store.delete(results, [keys.open(id)]);
    this.changed([keys.submitted(id)]);
    return id;
  }

  /** Whether `changed` is called for every new record from now on. */
  setFeed(hasFeed: boolean): void {
    this.#hasFeed = hasFeed;
    // The feed missed records before it began or after it ended.
    this.#entries.expireAll();
    this.#lists.expireAll();
  }

  /** These objects of the results bucket are new or gone. */
  changed(objects: string[]): void {
    for (const key of objects) {
      const id = key.split("/")[1] ?? "";
      if (!key.startsWith(keys.records(id))) continue;
      this.#entries.expire(id);
      if (key === keys.result(id)) continue;
      this.#lists.expireAll();
      this.#unsettledUntil = performance.now() + MARKERS_MS;
    }
    for (const listener of this.#listeners) listener();
  }

  /** Calls `listener` after each `changed`, until the returned function is called. */
  watch(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  #listMs(): number {
    const isSettled = this.#hasFeed && performance.now() > this.#unsettledUntil;
    return isSettled ? FRESH_WITH_FEED_MS : FRESH_MS;
  }

  async #list(prefix: string, limit?: number, after?: string): Promise<string[]> {
    const listed = await this.#store.list(this.#buckets.results, prefix, { limit, after });
    return listed.map(({ key }) => key);
  }

  /** Lists the records of a job, and reads those that differ from `last`. */
  async #read(id: string, last: Entry | undefined): Promise<Entry | undefined> {
    const { results } = this.#buckets;
    const listed = await this.#store.list(results, keys.records(id));
    const etags = new Map(listed.map(({ key, etag }) => [key, etag]));
    // `closed.json` has everything that `result.json` has.
    if (etags.has(keys.closed(id))) etags.delete(keys.result(id));
    const record = async <T>(key: string, old: T | undefined, check = (value: T) => value) => {
      if (!etags.has(key)) return undefined;
      if (etags.get(key) === last?.etags.get(key)) return old;
      const text = await this.#store.read(results, key);
      try {
        return text === undefined ? undefined : check(JSON.parse(text));
      } catch (error) {
        log.warn("a job record is not valid", { key, error });
        return old;
      }
    };
    const [submitted, plan, result, closed] = await Promise.all([
      record<Submitted>(keys.submitted(id), last?.submitted, (value) => checked(id, value)),
      record<Plan>(keys.plan(id), last?.plan),
      record<JobResult>(keys.result(id), last?.result),
      record<Closed>(keys.closed(id), last?.closed),
    ]);
    if (!submitted) return undefined;
    const canBeShared = (closed ?? result)?.outputs?.length || (!closed && !isUpload(submitted));
    const [metadata = {}, share] = await Promise.all([
      last?.metadata ?? this.#readMetadata(submitted),
      canBeShared ? this.#share(submitted) : undefined,
    ]);
    const cancelRequested = etags.has(keys.cancel(id));
    const records = { submitted, metadata, plan, result, closed, cancelRequested, share };
    return { ...records, etags, job: jobOf(records) };
  }

  async #readMetadata(submitted: Submitted): Promise<Record<string, string> | undefined> {
    if (!isUpload(submitted)) return undefined;
    return (await this.#store.head(this.#buckets.uploads, submitted.key))?.metadata;
  }

  async #share(submitted: Submitted): Promise<Share | undefined> {
    const text = await this.#store.read(this.#buckets.cluster, shareKey(submitted.job));
    const share = text ? (JSON.parse(text) as Share) : undefined;
    if (!share || !isCurrent(share, submitted)) return undefined;
    return (await this.#accounts.isRevoked(inputOwner(submitted), share.grant))
      ? undefined
      : share;
  }
}

/** The job id covers the owner, so a changed record gives no other owner. */
function checked(id: string, record: Submitted): Submitted {
  if (record.job === id && computeJobId(record) === id) return record;
  throw new Error("it names the upload of another job");
}

function newestFirst(a: Job, b: Job): number {
  return b.submitted_unix_ms - a.submitted_unix_ms || a.job.localeCompare(b.job);
}

/** Runs `read` for every name, PARALLEL at a time. Returns the jobs that exist, in any order. */
async function found(
  names: string[],
  read: (name: string) => Promise<Job | undefined>,
): Promise<Job[]> {
  const rest = names[Symbol.iterator]();
  const jobs: Job[] = [];
  await Promise.all(
    Array.from({ length: PARALLEL }, async () => {
      for (const name of rest) {
        const job = await read(name);
        if (job) jobs.push(job);
      }
    }),
  );
  return jobs;
}
