// What a user can do with a job: read, cancel, retry and delete it.

import path from "node:path";
import type { Accounts } from "../access/accounts.ts";
import { Shares, toShareTarget } from "../access/shares.ts";
import { ApiError } from "../common/api-error.ts";
import { waitBriefly } from "../common/concurrency.ts";
import { isFinished } from "../model/job-state.ts";
import type { Edits, Job, SubtitleFile } from "../model/schema.ts";
import {
  computeBroadcastJobId,
  isJobId,
  isRetry,
  isVisible,
  sanitizeFileName,
} from "../storage/ids.ts";
import { formatUrl, isFromStream, isImport, isUpload } from "../storage/input.ts";
import {
  computeRank,
  getStreamMarkerKey,
  listMarkerKeys,
  outputSizePrefix,
} from "../storage/markers.ts";
import { DEFAULT_RECIPE, keys, RETRY_PREFIX } from "../storage/records.ts";
import type {
  Broadcast,
  CancelRequest,
  CatalogEntry,
  Interval,
  Submitted,
  Upload,
} from "../storage/records.ts";
import type { Store } from "../storage/s3.ts";
import type { Imports } from "./imports.ts";
import { applySettings, encodeEdits } from "./job.ts";
import type { Settings } from "./job.ts";
import { OPEN_MAX_AGE_MS } from "./job-index.ts";
import type { JobIndex } from "./job-index.ts";
import type { Quota } from "./quota.ts";
import { Retries } from "./retries.ts";
import { Subtitles } from "./subtitles.ts";

/** The outputs of a job that is done never change, and neither do the playlists of a preview. */
export const IMMUTABLE_MAX_AGE_MS = 60_000;
const DELETIONS = keys.deletion("");
/** `MP4` in pipeline/media/src/live/broadcast.rs. Further recordings have a number. */
const RECORDING = "recording.mp4";
const SOURCE_GONE = "The original file no longer exists on the server. Upload it again.";

/** What a retry has instead of the settings of the job that it repeats. */
export interface Changes {
  recipe?: CatalogEntry | undefined;
  /** These are all of its edits. */
  edits?: Edits | undefined;
  /** These files join those of the job, whose outputs are then only copied. */
  subtitles?: SubtitleFile[];
}

type Export = Omit<Broadcast, "started_unix_ms"> &
  Pick<Submitted, "recipe" | "recipe_version"> & { export: Interval };

interface Dependencies {
  store: Store;
  index: JobIndex;
  accounts: Accounts;
  quota: Quota;
  imports: Imports;
  buckets: { uploads: string; results: string; cluster: string };
}

export class JobActions {
  readonly #store: Store;
  readonly #shares: Shares;
  readonly #index: JobIndex;
  readonly #imports: Imports;
  readonly #subtitles: Subtitles;
  readonly #quota: Quota;
  readonly #retries: Retries;
  readonly #buckets: Dependencies["buckets"];

  constructor({ store, index, accounts, quota, imports, buckets }: Dependencies) {
    this.#store = store;
    this.#shares = new Shares(store, buckets.cluster, accounts);
    this.#index = index;
    this.#imports = imports;
    this.#subtitles = new Subtitles(store, buckets.results);
    this.#quota = quota;
    this.#retries = new Retries(store, index, buckets.results);
    this.#buckets = buckets;
  }

  /** Reads a job's current state. A job that the user may not see is reported as unknown. */
  async get(user: string, id: string): Promise<Job> {
    return this.#requireVisible(user, await this.#index.get(id));
  }

  /** Like `get`, but caches a job that is done, because a player makes many requests. */
  async getForPlayback(user: string, id: string): Promise<Job> {
    const job = await this.#index.get(id, IMMUTABLE_MAX_AGE_MS);
    return job?.state === "done" ? this.#requireVisible(user, job) : this.get(user, id);
  }

  /** Like `get`, but the viewers of a broadcast share their reads. */
  async getForLivePlayback(user: string, id: string): Promise<Job> {
    return this.#requireVisible(user, await this.#index.getWatched(id));
  }

  /** Like `get`, but caches a job briefly while its preview can be played. */
  async getForPreview(user: string, id: string): Promise<Job> {
    const cached = await this.#index.get(id, OPEN_MAX_AGE_MS);
    // Another instance of the service may already have announced the preview to the web app.
    return cached?.playable_s ? this.#requireVisible(user, cached) : this.get(user, id);
  }

  #requireVisible(user: string, job: Job | undefined): Job {
    if (job && isVisible(job, user)) return job;
    throw new ApiError(404, "job-unknown", "This video does not exist. Perhaps it was deleted.");
  }

  /** Reads a job, and throws unless the user may change it. */
  async getOwned(user: string, id: string): Promise<Job> {
    const job = await this.get(user, id);
    if (job.owner === user) return job;
    throw new ApiError(403, "not-owner", "This is not your video. Ask your administrator.");
  }

  /** Returns the job's upload, unless it is gone or an S3 client has reused its key. */
  async #findOriginal(id: string): Promise<Upload | undefined> {
    const source = this.#index.cachedSubmission(id);
    if (!source || !isUpload(source)) return undefined;
    const current = await this.#index.identify(source.key);
    return current?.job === id ? source : undefined;
  }

  async cancel(owner: string, id: string): Promise<void> {
    const job = await this.getOwned(owner, id);
    if (isFinished(job)) {
      throw new ApiError(
        409,
        "job-finished",
        "This video is finished already. There is nothing to cancel.",
      );
    }
    const record = JSON.stringify({ job: id } satisfies CancelRequest);
    await this.#store.putIfAbsent(this.#buckets.results, keys.cancel(id), record);
    this.#index.invalidate([keys.cancel(id)]);
  }

  /**
   * Resumes a job that is held, or starts a new one with the same source, unless one with these
   * changes is open. pipeline/store/src/jobs/retry.rs has the same rules.
   */
  async retry(owner: string, id: string, changes: Changes = {}): Promise<string> {
    const job = await this.getOwned(owner, id);
    if (job.reason_code === "held" && !hasChanges(changes)) {
      await this.#store.put(this.#buckets.results, keys.retry(id), "{}");
      return id;
    }
    if (!isFinished(job)) {
      throw new ApiError(
        409,
        "job-open",
        "This video is still being processed. Cancel it first, or wait.",
      );
    }

    return this.#retries.ensure(id, changes, (request) => this.#resubmit(job, changes, request));
  }

  /** Returns the new job that has the outputs of this one, with these subtitles. */
  async addSubtitles(owner: string, id: string, subtitles: SubtitleFile[]): Promise<string> {
    const job = await this.getOwned(owner, id);
    const hasVideo = job.outputs.some(({ name }) => /\.(mp4|m3u8)$/.test(name));
    if (isFinished(job) && !(job.state === "done" && (hasVideo || job.destination))) {
      const message = "This job has made no video that could have subtitles.";
      throw new ApiError(409, "job-without-video", message);
    }
    return this.retry(owner, id, { subtitles });
  }

  async #resubmit(job: Job, changes: Changes, request: string): Promise<string> {
    const { job: id, owner } = job;
    const submitted = this.#index.cachedSubmission(id);
    if (!submitted) throw new ApiError(410, "source-gone", SOURCE_GONE);
    // A job that has ended without a plan has no copy of its files.
    const subtitles = (await this.#subtitles.renew(job, changes.subtitles)) ?? submitted.subtitles;
    const extras = { subtitles, media_of: changes.subtitles && id };
    const settings = { ...applyChanges(submitted, changes), ...extras };

    if (isImport(submitted)) {
      const source = formatUrl({ bucket: submitted.source.bucket, prefix: submitted.source.key });
      const destination = job.destination ?? undefined;
      const wanted = { ...settings, metadata: submitted.metadata, source, destination };
      return this.#imports.submit(owner, wanted, request);
    }
    if (isFromStream(submitted) && submitted.export && !hasChanges(changes)) {
      const { stream, title, recipe, recipe_version, export: interval } = submitted;
      const bytes = job.outputs.reduce((sum, output) => sum + output.bytes, 0);
      return this.export({ owner, stream, title, recipe, recipe_version, export: interval }, bytes);
    }
    if (isFromStream(submitted)) {
      // The stream's recipe has shaped the recording already.
      const plain = { ...applyChanges({ recipe: DEFAULT_RECIPE }, changes), ...extras };
      return this.#submitCopy(job, this.#findRecording(job), plain, request);
    }

    const original = await this.#findOriginal(id);
    if (!original) throw new ApiError(410, "source-gone", SOURCE_GONE);
    return this.#submitCopy(job, { ...original, bucket: this.#buckets.uploads }, settings, request);
  }

  /** The recording has the packets that were sent, so it takes the place of an original. */
  #findRecording({ job, outputs }: Job): Omit<Upload, "etag"> {
    const [recording, ...others] = outputs.filter(({ name }) => name.startsWith("recording"));
    if (recording?.name === RECORDING && !others.length) {
      const key = keys.output(job, RECORDING);
      return { bucket: this.#buckets.results, key, size: recording.bytes };
    }
    const problem = "This video comes from a stream, and has no single recording.";
    throw new ApiError(410, "source-gone", `${problem} Export one, without a recipe.`);
  }

  /** The new job has a copy of the original, so each job can be deleted without the other. */
  #submitCopy(
    job: Job,
    original: Omit<Upload, "etag">,
    settings: Settings,
    request: string,
  ): Promise<string> {
    const name = sanitizeFileName(path.posix.basename(original.key));
    const key = `${job.owner}/${RETRY_PREFIX}${request}/${name}`;
    const copy = { bucket: this.#buckets.uploads, key };
    const change = (metadata: Record<string, string>) =>
      applySettings(metadata, job.file, settings);

    return this.#quota.whileReserved(job.owner, key, original.size, async () => {
      const isCopied = await this.#store.head(copy.bucket, key);
      if (!isCopied) await this.#store.copy(original, copy, change);
      const newId = await this.#index.register(key);
      if (!newId) throw new ApiError(410, "source-gone", SOURCE_GONE);
      return newId;
    });
  }

  /** Submits an export, if the quota has room for `bytes`. The Lambda `ingest` plans it. */
  async export(source: Export, bytes: number): Promise<string> {
    const { owner } = source;
    const { results } = this.#buckets;
    const broadcast = { ...source, started_unix_ms: Date.now() };
    const job = computeBroadcastJobId(broadcast);
    const submitted = { ...broadcast, job, submitted_unix_ms: broadcast.started_unix_ms };

    await this.#quota.whileReserved(owner, `${owner}/${job}`, bytes, async () => {
      // The marker keeps the retention away, so it precedes the reference, which begins the job.
      await this.#store.put(results, getStreamMarkerKey(submitted), "");
      await this.#store.putIfAbsent(results, keys.reference(job), JSON.stringify(submitted));
      await this.#index.submit(submitted);
    });
    return job;
  }

  /** The job is gone when this returns, but the deletion of many files goes on. */
  async delete(owner: string, id: string): Promise<Job> {
    const job = await this.getOwned(owner, id);
    if (!isFinished(job)) {
      throw new ApiError(409, "job-open", "This video is still being processed. Cancel it first.");
    }
    await this.#deleteRecords(job);
    await waitBriefly(this.#deleteFiles(id));
    return job;
  }

  /** Deletes all that belongs to a job that was just read. */
  async purge(job: Job): Promise<void> {
    await this.#deleteRecords(job);
    await this.#deleteFiles(job.job);
  }

  /** Completes the deletions that a failure or a restart has interrupted. */
  async resumeDeletions(): Promise<void> {
    const { cluster } = this.#buckets;
    for (const { key } of await this.#store.list(cluster, DELETIONS)) {
      const id = key.slice(DELETIONS.length);
      const job = await this.#index.get(id);
      const submittedUnixMs = await this.#store.read(cluster, key);
      if (!isJobId(id) || submittedUnixMs === undefined) continue;

      if (!job) await this.#deleteFiles(id);
      else if (job.submitted_unix_ms === Number(submittedUnixMs)) await this.purge(job);
      // The same upload has become a job again.
      else await this.#store.delete(cluster, [key]);
    }
  }

  /** Deletes the original, the link, the markers and the records, so that nobody sees the job. */
  async #deleteRecords(job: Job): Promise<void> {
    const { job: id, owner } = job;
    const { uploads, results, cluster } = this.#buckets;
    const submitted = this.#index.cachedSubmission(id);
    await this.#store.put(cluster, keys.deletion(id), String(job.submitted_unix_ms));

    const original = await this.#findOriginal(id);
    // This marker comes first, so that the copy is counted at every moment (quota.ts).
    if (original && isRetry(original.key)) {
      const outputs = await this.#store.list(results, keys.output(id, ""));
      const bytes = outputs.reduce((sum, output) => sum + output.bytes, original.size);
      const marker = keys.deleted_retry(owner, computeRank(Date.now()), id, String(bytes));
      await this.#store.put(results, marker, "");
    }
    if (original) await this.#store.delete(uploads, [original.key]);
    if (submitted && !isUpload(submitted)) await this.#store.delete(results, [keys.reference(id)]);
    await this.#shares.delete(toShareTarget(job));

    const finalKeys = [keys.closed(id), keys.submitted(id)];
    await this.#store.deleteAll(results, keys.records(id), finalKeys);
    if (submitted) {
      await this.#store.deleteAll(results, outputSizePrefix(submitted));
      await this.#store.delete(results, listMarkerKeys(submitted));
    }
    await this.#store.delete(results, finalKeys);
    this.#index.invalidate(finalKeys);
  }

  async #deleteFiles(id: string): Promise<void> {
    for (const prefix of [keys.output(id, ""), keys.archive(id), keys.work(id)]) {
      await this.#store.deleteAll(this.#buckets.results, prefix);
    }
    await this.#store.delete(this.#buckets.cluster, [keys.deletion(id)]);
  }

  /** Deletes what an owner has besides jobs: watermarks, subtitle files and the search index. */
  async removeOwnerData(owner: string): Promise<void> {
    await this.#store.deleteAll(this.#buckets.results, keys.watermark(owner, ""));
    await this.#store.deleteAll(this.#buckets.results, keys.subtitles(owner, ""));
    await this.#store.delete(this.#buckets.cluster, [keys.search_index(owner)]);
  }
}

function hasChanges(changes: Changes): boolean {
  return Object.values(changes).some((change) => change !== undefined);
}

function applyChanges(old: Settings, { recipe, edits }: Changes): Settings {
  return {
    recipe: recipe?.name ?? old.recipe,
    recipe_version: recipe?.version ?? old.recipe_version,
    edits: edits ? encodeEdits(edits) : old.edits,
  };
}
