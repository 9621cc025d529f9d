// All jobs, read from S3. One pass lists the records and reads only those that are new or changed.

import { isCurrent, jobOf, readPlan, submittedNow } from "./job.ts";
import type { Plan, Result, Share, Submitted } from "./job.ts";
import { isJobId, isVisible, jobId, shareKey, SHARES } from "./ids.ts";
import type { JobCache } from "./job-cache.ts";
import { log } from "./log.ts";
import type { Listed, Store } from "./s3.ts";
import type { Job } from "./schema.ts";

/** Requests to S3 at the same time. */
const PARALLEL = 16;
/** Pause between two passes while somebody watches. It is longer after a slow pass. */
const PAUSE_MS = 700;
/**
 * The same while the feed reports new objects. Then passes only find deleted jobs and lost events.
 */
const PAUSE_WITH_FEED_MS = 10_000;

type Buckets = { uploads: string; results: string; cluster: string };

export interface Entry {
  /** Record name → ETag of the version that was read. */
  read: Record<string, string>;
  submitted?: Submitted;
  plan?: Plan;
  result?: Result;
  closed?: Result;
  cancelRequested: boolean;
  share?: Share;
  metadata?: Record<string, string>;
  job?: Job;
}

/** A job that is new or changed, or the id of one that is gone. */
export type Change = { job: Job } | { gone: string };
export type Listener = (change: Change) => void;

export class JobIndex {
  readonly #store: Store;
  readonly #buckets: Buckets;
  readonly #cache: JobCache<Entry> | undefined;
  readonly #entries = new Map<string, Entry>();
  readonly #jobs = new Map<string, Job>();
  readonly #listeners = new Set<Listener>();
  /** By key. */
  readonly #shares = new Map<string, { etag: string; share: Share }>();
  /** The last of the reads that run or wait. */
  #queue: Promise<unknown> = Promise.resolve();
  /** A pass over all jobs that has not begun yet. */
  #nextPass: Promise<void> | undefined;
  /** Until then the last pass is recent enough, as `performance.now()`. */
  #freshUntil = 0;
  #timer: NodeJS.Timeout | undefined;
  #failing = false;
  #isRead = false;
  #isWatching = false;
  #hasFeed = false;
  /** Jobs with new objects that were not read yet. */
  readonly #changed = new Set<string>();
  #isReadingChanged = false;

  constructor(store: Store, buckets: Buckets, cache?: JobCache<Entry>) {
    this.#cache = cache;
    this.#store = store;
    this.#buckets = buckets;
  }

  /** Jobs that a user can see, newest first, as they were at the last pass. */
  visibleTo(user: string): Job[] {
    return this.all()
      .filter((job) => isVisible(job, user))
      .sort(newestFirst);
  }

  /** Of all users. */
  all(): Job[] {
    return [...this.#jobs.values()];
  }

  job(id: string): Job | undefined {
    return this.#jobs.get(id);
  }

  /** The uploaded object of a job. */
  source(id: string): Submitted | undefined {
    return this.#entries.get(id)?.submitted;
  }

  /** Reports every change until the returned function is called. */
  watch(listener: Listener): () => void {
    this.#listeners.add(listener);
    if (!this.#isWatching) this.#schedule(0);
    return () => this.#listeners.delete(listener);
  }

  /** Waits until the jobs are as recent as for an open page. Callers cause no more passes. */
  async ready(): Promise<void> {
    const isRecent = this.#isWatching || performance.now() < this.#freshUntil;
    if (!this.#isRead || !isRecent) await this.refresh();
  }

  /**
   * Makes an upload visible as a job immediately. Returns its id. A repeated call changes nothing.
   */
  async register(key: string, etag: string, bytes: number, recipe: string): Promise<string> {
    const record = submittedNow(this.#buckets.uploads, key, etag, bytes, recipe);
    await this.#store.putIfAbsent(
      this.#buckets.results,
      `jobs/${record.job}/submitted.json`,
      JSON.stringify(record),
    );
    await this.refreshJob(record.job);
    return record.job;
  }

  /**
   * Reads S3 now. Callers during a pass wait for the next one, because the current one may have
   * missed their change.
   */
  refresh(): Promise<void> {
    return (this.#nextPass ??= this.#enqueue(async () => {
      this.#nextPass = undefined;
      const [began, hadFeed] = [performance.now(), this.#hasFeed];
      await this.#read();
      if (hadFeed === this.#hasFeed) this.#freshUntil = performance.now() + this.#pauseAfter(began);
    }));
  }

  /** Reads one job from S3 now. */
  async refreshJob(id: string): Promise<void> {
    if (!isJobId(id)) return;
    await this.#enqueue(async () => {
      await this.#readShares(shareKey(id));
      await this.#listJob(id);
    });
  }

  /** Only one read runs at a time. Two could overwrite new states with old ones. */
  #enqueue(read: () => Promise<void>): Promise<void> {
    const done = this.#queue.then(read);
    this.#queue = done.catch(() => undefined);
    return done;
  }

  async #readChanged(): Promise<void> {
    this.#isReadingChanged = true;
    while (this.#changed.size) {
      const read = this.#enqueue(() => {
        const ids = [...this.#changed];
        this.#changed.clear();
        return each(ids, (id) => this.#listJob(id));
      });
      // After a failure, the next pass over all jobs reads them.
      await read.catch((error) => log.warn("changed jobs could not be read", { error }));
    }
    this.#isReadingChanged = false;
  }

  /** Whether `created` is called for every new object from now on. */
  setFeed(hasFeed: boolean): void {
    this.#hasFeed = hasFeed;
    // The feed missed objects before it began or after it ended.
    this.#freshUntil = 0;
    if (this.#isWatching) this.#schedule(0);
  }

  /** There are new objects in the results bucket. Reads their jobs. */
  created(keys: string[]): void {
    for (const key of keys) {
      const id = /^(?:jobs|work)\/([^/]+)\//.exec(key)?.[1] ?? "";
      if (isJobId(id)) this.#changed.add(id);
    }
    if (!this.#isReadingChanged) void this.#readChanged();
  }

  /** Writes all closed jobs to the cache, which may be empty. */
  fillCache(): void {
    for (const [id, entry] of this.#entries) this.#keep(id, entry);
  }

  #keep(id: string, entry: Entry): void {
    // Others can read Redis, and both fields have the secret of a link.
    const kept = { ...entry, job: undefined, share: undefined };
    if (entry.closed && entry.job) this.#cache?.write(id, kept);
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.#listeners.clear();
  }

  #schedule(pause: number): void {
    this.#isWatching = true;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(async () => {
      const began = performance.now();
      try {
        await this.refresh();
        if (this.#failing) log.info("S3 answers again");
        this.#failing = false;
      } catch (error) {
        if (!this.#failing) log.warn("S3 does not answer, the page shows old states", { error });
        this.#failing = true;
      }
      if (this.#listeners.size) this.#schedule(this.#pauseAfter(began));
      else this.#isWatching = false;
    }, pause);
  }

  #pauseAfter(began: number): number {
    return Math.max(this.#hasFeed ? PAUSE_WITH_FEED_MS : PAUSE_MS, 3 * (performance.now() - began));
  }

  async #read(): Promise<void> {
    await this.#readShares(SHARES);
    const records = Map.groupBy(
      await this.#store.list(this.#buckets.results, "jobs/"),
      (one) => one.key.split("/")[1] ?? "",
    );
    const ids = [...records.keys()].filter(isJobId);
    const unknown = ids.filter((id) => !this.#entries.has(id));
    const kept = unknown.length ? await this.#cache?.read(unknown) : undefined;
    kept?.forEach((entry, id) => this.#entries.set(id, entry));
    await each(ids, (id) => this.#readJob(id, records.get(id) ?? []));
    const known = new Set(ids);
    for (const id of this.#entries.keys()) if (!known.has(id)) this.#forget(id);
    this.#isRead = true;
  }

  #forget(id: string): void {
    if (this.#entries.delete(id)) this.#cache?.delete(id);
    if (this.#jobs.delete(id)) this.#report({ gone: id });
  }

  async #readShares(prefix: string): Promise<void> {
    const listed = await this.#store.list(this.#buckets.cluster, prefix);
    const keys = new Set(listed.map(({ key }) => key));
    for (const key of this.#shares.keys()) {
      if (key.startsWith(prefix) && !keys.has(key)) this.#shares.delete(key);
    }
    await each(listed, async ({ key, etag }) => {
      if (this.#shares.get(key)?.etag === etag) return;
      const text = await this.#store.read(this.#buckets.cluster, key);
      if (text) this.#shares.set(key, { etag, share: JSON.parse(text) });
    });
  }

  async #listJob(id: string): Promise<void> {
    const listed = await this.#store.list(this.#buckets.results, `jobs/${id}/`);
    if (listed.length) await this.#readJob(id, listed);
    else this.#forget(id);
  }

  async #readJob(id: string, listed: Listed[]): Promise<void> {
    const entry: Entry = this.#entries.get(id) ?? { read: {}, cancelRequested: false };
    this.#entries.set(id, entry);
    const names = new Map(listed.map((one) => [one.key.slice(one.key.lastIndexOf("/") + 1), one]));
    // `closed.json` has everything that `result.json` has.
    if (names.has("closed.json")) names.delete("result.json");
    const changed = [...names].filter(([name, one]) => entry.read[name] !== one.etag);
    for (const [name, one] of changed) {
      if (await this.#readRecord(id, entry, name, one.key)) entry.read[name] = one.etag;
    }
    if (!entry.submitted) return;
    const found = this.#shares.get(shareKey(id))?.share;
    const share = found && isCurrent(found, entry.submitted) ? found : undefined;
    if (entry.closed && entry.job && !changed.length && share === entry.share) return;
    entry.share = share;
    entry.metadata ??=
      (await this.#store.head(this.#buckets.uploads, entry.submitted.key))?.metadata ?? {};
    const isOpen =
      entry.plan && !entry.closed && (!entry.result || entry.result.state === "processing");
    const prefix = `work/${id}/out/`;
    const outputs = isOpen
      ? (await this.#store.list(this.#buckets.results, prefix)).map((one) =>
          one.key.slice(prefix.length),
        )
      : [];
    const { submitted, metadata, plan, result, closed, cancelRequested } = entry;
    entry.job = jobOf(id, {
      submitted,
      metadata,
      plan,
      result,
      closed,
      cancelRequested,
      share,
      segmentOutputs: outputs,
    });
    this.#update(entry.job);
    if (changed.length) this.#keep(id, entry);
  }

  async #readRecord(id: string, entry: Entry, name: string, key: string): Promise<boolean> {
    if (name === "cancel.json") {
      entry.cancelRequested = true;
      return true;
    }
    if (!["submitted.json", "plan.json", "result.json", "closed.json"].includes(name)) return true;
    const text = await this.#store.read(this.#buckets.results, key);
    if (text === undefined) return false;
    try {
      const record = JSON.parse(text);
      if (name === "submitted.json") entry.submitted = checked(id, record);
      else if (name === "plan.json") entry.plan = readPlan(record);
      else if (name === "result.json") entry.result = record;
      else entry.closed = record;
    } catch (error) {
      log.warn("a job record is not valid", { key, error });
    }
    return true;
  }

  #update(job: Job): void {
    const old = this.#jobs.get(job.job);
    if (old && JSON.stringify(old) === JSON.stringify(job)) return;
    this.#jobs.set(job.job, job);
    this.#report({ job });
  }

  #report(change: Change): void {
    for (const listener of this.#listeners) listener(change);
  }
}

/** The key names the owner. The job id covers the key, so a changed record gives no other owner. */
function checked(id: string, record: Submitted): Submitted {
  if (jobId(record.bucket, record.key, record.etag, record.recipe) === id) return record;
  throw new Error("it names the upload of another job");
}

function newestFirst(a: Job, b: Job): number {
  return b.submitted_unix_ms - a.submitted_unix_ms || a.job.localeCompare(b.job);
}

/** Runs `work` for every item, PARALLEL at a time. */
async function each<T>(items: T[], work: (item: T) => Promise<void>): Promise<void> {
  const rest = items[Symbol.iterator]();
  await Promise.all(
    Array.from({ length: PARALLEL }, async () => {
      for (const item of rest) await work(item);
    }),
  );
}
