// Finds jobs by their markers and reads their records. Nothing here lists all jobs, and nothing is
// read unless somebody asks.

import { z } from "zod";
import type { ZodType } from "zod";
import type { Accounts } from "../access/accounts.ts";
import { Shares } from "../access/shares.ts";
import { mapConcurrently } from "../common/concurrency.ts";
import { log } from "../common/log.ts";
import { ReadCache } from "../common/read-cache.ts";
import { EMPTY_SERIES } from "../live/archive.ts";
import type { Archive, Series } from "../live/archive.ts";
import { Windows } from "../live/window.ts";
import type { Window } from "../live/window.ts";
import { isFinished } from "../model/job-state.ts";
import type { Job, JobPage } from "../model/schema.ts";
import { isJobId, isVisible } from "../storage/ids.ts";
import {
  computeJobId,
  getInputOwner,
  getJobName,
  isBatchItem,
  isBroadcast,
} from "../storage/input.ts";
import { listMarkerKeys, newestFirst, parseMarker } from "../storage/markers.ts";
import type { Marker } from "../storage/markers.ts";
import { schemas } from "../storage/record-store.ts";
import { keys, SHARED } from "../storage/records.ts";
import type { JobSummary, Plan, PlannedBroadcast, Submitted } from "../storage/records.ts";
import type { ListedObject, Store } from "../storage/s3.ts";
import { buildJob, describeUpload } from "./job.ts";
import type { Records } from "./job.ts";

export const PAGE_SIZE = 30;
/** How long an open job or a listing is cached. */
export const OPEN_MAX_AGE_MS = 700;
/** While the feed reports new records, polling only has to find deletions and lost events. */
const FEED_MAX_AGE_MS = 10_000;
/** A closed job is cached longer, because only its share link can change. */
const CLOSED_MAX_AGE_MS = 10_000;
/** Viewers share a read for this long, or for longer if the job changes only once a minute. */
const WATCHED_MAX_AGE_MS = 1000;
const CALM_MAX_AGE_MS = 5000;
/** Markers change at most this long after a record, and the feed does not report them. */
const MARKER_DELAY_MS = 3000;

type Buckets = { uploads: string; results: string; cluster: string };

interface Entry extends Records {
  /** The ETag of each record as it was last read, by key. */
  etags: Map<string, string>;
  job: Job;
}

export class JobIndex {
  readonly windows: Windows;
  readonly #store: Store;
  readonly #shares: Shares;
  readonly #buckets: Buckets;
  readonly #entries = new ReadCache<Entry | undefined>(5000);
  /** The cached keys by prefix: all of `open/`, or the first page of an owner. */
  readonly #listings = new ReadCache<string[]>(1000);
  /** The open jobs that no user sees, such as those of batches. Each is read only once. */
  #ownerlessJobs = new Set<string>();
  readonly #listeners = new Set<() => void>();
  #hasFeed = false;
  /** Markers can change without an event until `performance.now()` reaches this value. */
  #unsettledUntil = 0;

  constructor(store: Store, buckets: Buckets, accounts: Accounts) {
    this.windows = new Windows(store, buckets.results);
    this.#store = store;
    this.#shares = new Shares(store, buckets.cluster, accounts);
    this.#buckets = buckets;
  }

  /** Reads a job from S3, unless it was read within the last `maxAgeMs`. */
  get(id: string, maxAgeMs = 0): Promise<Job | undefined> {
    return this.#get(id, maxAgeMs, () => this.#store.list(this.#buckets.results, keys.records(id)));
  }

  /** Like `get`, but for viewers. It lists nothing, because that costs as much as twelve reads. */
  getWatched(id: string, maxAgeMs?: number): Promise<Job | undefined> {
    const last = this.#entries.last(id);
    const isCalm = last?.closed ?? last?.window?.entries.length;
    maxAgeMs ??= isCalm ? CALM_MAX_AGE_MS : WATCHED_MAX_AGE_MS;

    const find = async (key: string) => {
      const head = await this.#store.head(this.#buckets.results, key);
      return head ? [{ ...head, key }] : [];
    };
    const records = [keys.submitted, keys.plan, keys.result, keys.closed, keys.cancel];
    return this.#get(id, maxAgeMs, async () =>
      (await Promise.all(records.map((toKey) => find(toKey(id))))).flat(),
    );
  }

  async #get(id: string, maxAgeMs: number, findRecords: () => Promise<ListedObject[]>) {
    if (!isJobId(id)) return undefined;
    const read = async (cached?: Entry) => this.#readEntry(id, await findRecords(), cached);
    return (await this.#entries.get(id, maxAgeMs, read))?.job;
  }

  /** Returns a job in a state that is recent enough to show in the web app. */
  getRecent(id: string, closedMaxAgeMs = CLOSED_MAX_AGE_MS): Promise<Job | undefined> {
    const openMaxAgeMs = this.#hasFeed ? FEED_MAX_AGE_MS : OPEN_MAX_AGE_MS;
    return this.get(id, this.#entries.last(id)?.closed ? closedMaxAgeMs : openMaxAgeMs);
  }

  /** Returns `submitted.json` of a job that was just read. */
  cachedSubmission(id: string): Submitted | undefined {
    return this.#entries.last(id)?.submitted;
  }

  /** Returns the plan's input of a broadcast that was just read. */
  cachedBroadcast(id: string): PlannedBroadcast | undefined {
    return getPlannedBroadcast(this.#entries.last(id)?.plan);
  }

  /** Returns the window of an open broadcast as it was when its job was read. */
  cachedWindow(id: string): Window | undefined {
    return this.#entries.last(id)?.window;
  }

  /** Returns the current window of a broadcast that was just read. */
  async readWindow(id: string): Promise<Window | undefined> {
    const entry = this.#entries.last(id);
    const input = getPlannedBroadcast(entry?.plan);
    return input && this.windows.read(id, input, entry?.closed ?? entry?.result);
  }

  /** Returns the archive of a broadcast that was just read. */
  cachedArchive(id: string, series: Series): Archive {
    const entry = this.#entries.last(id);
    const ends = (entry?.closed ?? entry?.result)?.archive;
    return { job: id, series, end: ends?.[series] ?? EMPTY_SERIES };
  }

  /** Lists the newest jobs that a user can see, and all their open ones. */
  async listFirstPage(user: string, closedMaxAgeMs = CLOSED_MAX_AGE_MS): Promise<JobPage> {
    const lists = await Promise.all(
      [user, SHARED].map((owner) => this.listOwned(owner, PAGE_SIZE + 1)),
    );
    const markers = lists.flat();
    markers.sort((a, b) => (a.position < b.position ? -1 : 1));

    const open = await this.#listOpen(this.#listingMaxAgeMs());
    const ids = new Set([
      ...markers.slice(0, PAGE_SIZE).map(({ job }) => job),
      ...open.filter((job) => isVisible(job, user)).map(({ job }) => job),
    ]);
    const jobs = await readJobs([...ids], (id) => this.getRecent(id, closedMaxAgeMs));

    return {
      now_unix_ms: Date.now(),
      jobs: jobs.filter((job) => isVisible(job, user)).sort(newestFirst),
      next: markers.length > PAGE_SIZE ? markers[PAGE_SIZE - 1]!.position : null,
    };
  }

  /** Lists an owner's newest markers, or those after a position. */
  async listOwned(owner: string, limit: number, after?: string): Promise<Marker[]> {
    const prefix = keys.owned_by(owner);
    // The dot sorts after the hyphen that follows the position in a key.
    const list = () => this.#listKeys(prefix, limit, after && `${prefix}${after}.`);
    const listed = after
      ? list()
      : this.#listings.get(`${prefix} ${limit}`, this.#listingMaxAgeMs(), list);
    return (await listed).flatMap((key) => parseMarker(key) ?? []);
  }

  /** Reads only the two records that a search needs. Returns undefined if the job is deleted. */
  async readSummary(job: string, submitted_unix_ms: number): Promise<JobSummary | undefined> {
    const read = (key: string) => this.#store.read(this.#buckets.results, key);
    const [submittedJson, closedJson] = await Promise.all(
      [keys.submitted(job), keys.closed(job)].map(read),
    );
    if (submittedJson === undefined) return undefined;

    try {
      const submitted = parseOwn(job, schemas.Submitted, JSON.parse(submittedJson));
      const state =
        closedJson === undefined
          ? "open"
          : parseOwn(job, ClosedState, JSON.parse(closedJson)).state;
      const { metadata } = submitted;
      return { job, submitted_unix_ms, state, name: getJobName(submitted), metadata };
    } catch {
      const damaged = await this.get(job);
      if (!damaged) return undefined;
      const state = ClosedState.shape.state.safeParse(damaged.state).data ?? "open";
      return { job, submitted_unix_ms, state, name: damaged.file, metadata: damaged.metadata };
    }
  }

  /** Lists the jobs of all users that are open now. Their progress can be stale. */
  listOpen(): Promise<Job[]> {
    return this.#listOpen(0);
  }

  async #listOpen(maxAgeMs: number): Promise<Job[]> {
    const markers = await this.#listings.get(keys.OPEN, maxAgeMs, () => this.#listKeys(keys.OPEN));
    const ids = markers.map((key) => key.slice(keys.OPEN.length));
    this.#ownerlessJobs = new Set(ids.filter((id) => this.#ownerlessJobs.has(id)));
    const jobs = await readJobs(ids, async (id) => {
      if (this.#ownerlessJobs.has(id)) return undefined;
      return this.#entries.last(id)?.job ?? this.getRecent(id);
    });
    return jobs.filter((job) => !isFinished(job));
  }

  /** Yields the markers with this prefix, newest first. Each thousand of them costs a request. */
  async *scanMarkers(prefix: string, after?: string): AsyncGenerator<Marker> {
    for await (const { key } of this.#store.scan(this.#buckets.results, prefix, { after })) {
      const marker = parseMarker(key);
      if (marker) yield marker;
    }
  }

  /** Builds the job record of an uploaded object, unless that is gone. */
  async identify(key: string): Promise<Submitted | undefined> {
    const head = await this.#store.head(this.#buckets.uploads, key);
    return head && describeUpload(this.#buckets.uploads, key, head);
  }

  /** Makes an upload visible at once, and returns its job, unless it is gone. It is idempotent. */
  async register(key: string, uploadMs?: number): Promise<string | undefined> {
    const submission = await this.identify(key);
    if (submission) await this.submit({ ...submission, upload_ms: uploadMs });
    return submission?.job;
  }

  /** Writes a job's first record and its markers, unless they exist. */
  async submit(record: Submitted): Promise<void> {
    const { results } = this.#buckets;
    const { job: id, upload_ms: uploadMs } = record;
    await this.#store.putIfAbsent(results, keys.submitted(id), JSON.stringify(record));
    // The Lambda `register` may have been first, with another time.
    const stored = (await this.get(id)) && this.cachedSubmission(id);
    if (!stored) throw new Error(`${keys.submitted(id)} cannot be read back`);

    // The Lambda cannot know how long the upload took.
    if (uploadMs !== undefined && stored.upload_ms === undefined) {
      const completed = JSON.stringify({ ...stored, upload_ms: uploadMs });
      await this.#store.put(results, keys.submitted(id), completed);
    }

    await Promise.all(listMarkerKeys(stored).map((marker) => this.#store.put(results, marker, "")));
    // If the job is already closed, nobody else would delete the `open/` marker just written.
    if ((await this.get(id))?.closed_unix_ms) await this.#store.delete(results, [keys.open(id)]);
    this.invalidate([keys.submitted(id)]);
  }

  /** Tells the index whether `invalidate` is called for every new record from now on. */
  setFeed(hasFeed: boolean): void {
    this.#hasFeed = hasFeed;
    // The feed missed records before it began or after it ended.
    this.#entries.expireAll();
    this.#listings.expireAll();
  }

  /** Expires what is cached about these keys of the results bucket, which are new or deleted. */
  invalidate(changedKeys: string[]): void {
    for (const key of changedKeys) {
      const id = key.split("/")[1] ?? "";
      if (!key.startsWith(keys.records(id))) continue;
      this.#entries.expire(id);
      if (key === keys.result(id)) continue;
      this.#listings.expireAll();
      this.#unsettledUntil = performance.now() + MARKER_DELAY_MS;
    }
    for (const listener of this.#listeners) listener();
  }

  /** Calls `listener` after each `invalidate`, until the returned function is called. */
  watch(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  #listingMaxAgeMs(): number {
    const isSettled = this.#hasFeed && performance.now() > this.#unsettledUntil;
    return isSettled ? FEED_MAX_AGE_MS : OPEN_MAX_AGE_MS;
  }

  async #listKeys(prefix: string, limit?: number, after?: string): Promise<string[]> {
    const listed = await this.#store.list(this.#buckets.results, prefix, { limit, after });
    return listed.map(({ key }) => key);
  }

  /** Reads those of the job's `listed` records that differ from `previous`. */
  async #readEntry(
    id: string,
    listed: ListedObject[],
    previous: Entry | undefined,
  ): Promise<Entry | undefined> {
    const { results } = this.#buckets;
    const etags = new Map(listed.map(({ key, etag }) => [key, etag]));
    // `closed.json` has everything that `result.json` has.
    if (etags.has(keys.closed(id))) etags.delete(keys.result(id));

    const damaged: string[] = [];
    const readRecord = async <T>(
      key: string,
      cached: T | undefined,
      parse: (value: object) => T,
    ) => {
      if (!etags.has(key)) return undefined;
      if (etags.get(key) === previous?.etags.get(key)) {
        if (previous?.damaged.includes(key)) damaged.push(key);
        return cached;
      }
      const text = await this.#store.read(results, key);
      try {
        return text === undefined ? undefined : parse(JSON.parse(text));
      } catch (error) {
        log.warn("a job record is damaged", { key, error });
        damaged.push(key);
        return undefined;
      }
    };

    let [submitted, plan, result, closed] = await Promise.all([
      readRecord(keys.submitted(id), previous?.submitted, (value) => parseSubmission(id, value)),
      readRecord(keys.plan(id), previous?.plan, (value) => parseOwn(id, schemas.Plan, value)),
      readRecord(keys.result(id), previous?.result, (value) =>
        parseOwn(id, schemas.JobResult, value),
      ),
      readRecord(keys.closed(id), previous?.closed, (value) => parseOwn(id, FinalResult, value)),
    ]);
    damaged.sort();
    if (damaged.includes(keys.submitted(id))) submitted ??= await this.#reconstructSubmission(id);
    if (!submitted) {
      if (etags.has(keys.submitted(id))) this.#ownerlessJobs.add(id);
      return undefined;
    }

    // Nothing writes this record again, so the job is over, and a retry is the way to a result.
    if (damaged.includes(keys.closed(id))) {
      const closed_unix_ms = listed.find(({ key }) => key === keys.closed(id))!.modifiedUnixMs;
      closed = { job: id, state: "failed", generation: 0, closed_unix_ms };
    }

    const canBeShared = (closed ?? result)?.outputs?.length || (!closed && isBroadcast(submitted));
    const target = {
      id,
      owner: getInputOwner(submitted),
      submittedUnixMs: submitted.submitted_unix_ms,
    };
    const share = canBeShared ? await this.#shares.find(target) : undefined;
    const cancelRequested = etags.has(keys.cancel(id));
    const input = closed ? undefined : getPlannedBroadcast(plan);
    const window = input && (await this.windows.read(id, input, result));
    const records = { submitted, plan, result, closed, window, cancelRequested, share, damaged };
    return { ...records, etags, job: buildJob(records) };
  }

  /** Does the same as `reconstruct_submission` in pipeline/store/src/jobs/reading.rs. */
  async #reconstructSubmission(job: string): Promise<Submitted | undefined> {
    const bucket = this.#buckets.uploads;
    const markers = await Array.fromAsync(this.scanMarkers(keys.OWNERS));
    const marker = markers.find((marker) => marker.job === job);
    if (!marker) return undefined;

    const { bytes: size, submittedUnixMs: submitted_unix_ms } = marker;
    const owner = marker.key.split("/")[1]!;
    for (const { key, bytes } of await this.#store.list(bucket, owner === SHARED ? "" : owner)) {
      const submitted = bytes === size ? await this.identify(key) : undefined;
      if (submitted?.job === job) return { ...submitted, submitted_unix_ms };
    }
    return { job, bucket, key: `${owner}/${job}`, etag: "", size, recipe: "", submitted_unix_ms };
  }
}

const ClosedState = z.object({ job: z.string(), state: z.enum(["done", "failed", "cancelled"]) });
const FinalResult = schemas.Closed.refine(({ state }) => state !== "processing");

function getPlannedBroadcast(plan: Plan | undefined): PlannedBroadcast | undefined {
  return plan && "renditions" in plan.input ? plan.input : undefined;
}

function parseOwn<T extends { job: string }>(id: string, schema: ZodType<T>, value: object): T {
  const record = schema.parse(value);
  if (record.job === id) return record;
  throw new Error("it belongs to another job");
}

/** The job id covers the owner, so a forged record cannot hand the job to another user. */
function parseSubmission(id: string, value: object): Submitted | undefined {
  if (isBatchItem(value)) return undefined;
  const record = parseOwn(id, schemas.Submitted, value);
  if (computeJobId(record) === id) return record;
  throw new Error("it names the upload of another job");
}

/** Returns the jobs that exist. */
async function readJobs(
  ids: string[],
  read: (id: string) => Promise<Job | undefined>,
): Promise<Job[]> {
  return (await mapConcurrently(ids, read)).filter((job) => job !== undefined);
}
