// Actions on a job: cancel, retry, delete, share, open a file.

import { randomBytes, randomUUID } from "node:crypto";
import path from "node:path";
import type { Accounts, Caller } from "./accounts.ts";
import { masterOf, mediaPlaylist } from "./broadcast.ts";
import { isJobId, isVisible, keyName, shareKey } from "./ids.ts";
import { isCurrent, isOver } from "./job.ts";
import type { Share } from "./job.ts";
import { FRESH_MS } from "./job-index.ts";
import type { JobIndex } from "./job-index.ts";
import { outputSizePrefix, markersOf } from "./markers.ts";
import { cut, isArtifactName } from "./preview.ts";
import type { Quota } from "./quota.ts";
import { Recent } from "./read-cache.ts";
import { EDITS_METADATA, keys, LIVE_MASTER_PLAYLIST, RECIPE_METADATA } from "./records.ts";
import { isUpload } from "./input.ts";
import type { Submitted, Upload } from "./records.ts";
import { Refusal } from "./api-error.ts";
import type { Origin, Store } from "./s3.ts";
import type { Job } from "./schema.ts";

/**
 * Players load a long video artifact by artifact, always from the first URL. When it has expired, the
 * page gets a new one.
 */
const PLAY_SECONDS = 3600;
const DOWNLOAD_SECONDS = 5 * 60;

/**
 * A file that the service sends itself, because it names other files relative to its own address.
 */
export interface TextFile {
  text: string | Buffer[];
  contentType: string;
}
const IS_TEXT = /\.(m3u8|vtt)$/;
/** Workers write these files, and the service has little memory. A day of video needs 2 MB. */
const MAX_TEXT_BYTES = 4e6;
/** The playlists of a preview, and the outputs of a job that is done, do not change. */
const UNCHANGED_MS = 60_000;
/** All viewers of a broadcast share one read of its records in this time. */
const LIVE_MS = 250;

/**
 * Workers write the outputs and their records. With the recorded type, a worker could have HTML
 * and scripts served from the page's origin.
 */
const CONTENT_TYPES = new Map([
  [".mp4", "video/mp4"],
  [".m4s", "video/mp4"],
  [".m4a", "audio/mp4"],
  [".jpg", "image/jpeg"],
  [".jpeg", "image/jpeg"],
  [".m3u8", "application/vnd.apple.mpegurl"],
  [".vtt", "text/vtt"],
]);

interface Needs {
  store: Store;
  index: JobIndex;
  accounts: Accounts;
  quota: Quota;
  buckets: { uploads: string; results: string; cluster: string };
}

export class Actions {
  readonly #store: Store;
  readonly #index: JobIndex;
  readonly #accounts: Accounts;
  readonly #quota: Quota;
  readonly #buckets: Needs["buckets"];
  /** Playlists and subtitles. All answers with one of them share its bytes. */
  readonly #texts = new Recent<Buffer[] | undefined>(16);

  constructor({ store, index, accounts, quota, buckets }: Needs) {
    this.#store = store;
    this.#index = index;
    this.#accounts = accounts;
    this.#quota = quota;
    this.#buckets = buckets;
  }

  /** A job that the user can see, as S3 has it now. Other jobs are refused as unknown. */
  async job(user: string, id: string): Promise<Job> {
    return this.#visible(user, await this.#index.job(id));
  }

  /** The same for the many calls of a player. */
  async played(user: string, id: string): Promise<Job> {
    const job = await this.#index.job(id, UNCHANGED_MS);
    return job?.state === "done" ? this.#visible(user, job) : this.job(user, id);
  }

  /** The same for a broadcast. */
  async watched(user: string, id: string): Promise<Job> {
    return this.#visible(user, await this.#index.job(id, LIVE_MS));
  }

  #visible(user: string, job: Job | undefined): Job {
    if (job && isVisible(job, user)) return job;
    throw new Refusal(404, "job-unknown", "This video does not exist. Perhaps it was deleted.");
  }

  /** A job that the user may change. */
  async #own(user: string, id: string): Promise<Job> {
    const job = await this.job(user, id);
    if (job.owner === user) return job;
    throw new Refusal(403, "not-owner", "This is not your video. Ask your administrator.");
  }

  /** The job's upload, unless it is gone or an S3 client has used the key again. */
  async #original(id: string): Promise<(Submitted & Upload) | undefined> {
    const source = this.#index.source(id);
    if (!source || !isUpload(source)) return undefined;
    const head = await this.#store.head(this.#buckets.uploads, source.key);
    if (!head || head.etag !== source.etag) return undefined;
    // The same bytes with another recipe or other edits are another job.
    const isSame = (head.metadata[RECIPE_METADATA] || source.recipe) === source.recipe;
    return isSame && (head.metadata[EDITS_METADATA] || "") === (source.edits ?? "")
      ? source
      : undefined;
  }

  async cancel(owner: string, id: string): Promise<void> {
    const job = await this.#own(owner, id);
    if (isOver(job))
      throw new Refusal(
        409,
        "job-over",
        "This video is finished already. There is nothing to cancel.",
      );
    const record = JSON.stringify({ job: id, requested_unix_ms: Date.now() });
    await this.#store.putIfAbsent(this.#buckets.results, keys.cancel(id), record);
    this.#index.changed([keys.cancel(id)]);
  }

  /** Starts a new job with a copy of the source. Returns its id. */
  async retry(owner: string, id: string): Promise<string> {
    const job = await this.#own(owner, id);
    if (!isOver(job))
      throw new Refusal(
        409,
        "job-open",
        "This video is still being processed. Cancel it first, or wait.",
      );
    const problem = "The original file no longer exists on the server. Upload it again.";
    const original = await this.#original(id);
    if (!original) throw new Refusal(410, "source-gone", problem);
    const key = `${owner}/${randomUUID()}/${keyName(path.posix.basename(original.key))}`;
    await this.#quota.reserve(owner, { key, bytes: original.size, upload_id: null });
    try {
      const etag = await this.#store.copy(this.#buckets.uploads, original.key, key);
      if (!etag) throw new Refusal(410, "source-gone", problem);
      return await this.#index.register(key, etag, original.size, original);
    } finally {
      await this.#quota.release(owner, key);
    }
  }

  async delete(owner: string, id: string): Promise<void> {
    const job = await this.#own(owner, id);
    if (!isOver(job))
      throw new Refusal(409, "job-open", "This video is still being processed. Cancel it first.");
    await this.remove(id);
  }

  /**
   * Deletes the original, all results, the markers and the records of a job that was just read. A
   * call that has failed can be repeated, because the job stays a closed one until the end.
   */
  async remove(id: string): Promise<void> {
    const { uploads, results, cluster } = this.#buckets;
    const submitted = this.#index.source(id);
    const original = await this.#original(id);
    if (original) await this.#store.delete(uploads, [original.key]);
    await this.#store.delete(cluster, [shareKey(id)]);
    const last = [keys.closed(id), keys.submitted(id)];
    const made = submitted ? [outputSizePrefix(submitted)] : [];
    for (const prefix of [keys.output(id, ""), keys.work(id), keys.records(id), ...made]) {
      const found = (await this.#store.list(results, prefix)).map(({ key }) => key);
      await this.#store.delete(
        results,
        found.filter((key) => !last.includes(key)),
      );
    }
    if (submitted) await this.#store.delete(results, markersOf(submitted));
    await this.#store.delete(results, last);
    this.#index.changed(last);
  }

  /** Deletes the images of an owner's watermarks. */
  async removeWatermarks(owner: string): Promise<void> {
    const { results } = this.#buckets;
    const listed = await this.#store.list(results, keys.watermark(owner, ""));
    await this.#store.delete(
      results,
      listed.map(({ key }) => key),
    );
  }

  /** Creates a link with which anybody can watch the video. An earlier link stops working. */
  async share({ owner, grant }: Caller, id: string, days: number): Promise<Job> {
    const job = await this.#own(owner, id);
    if (!job.outputs.length && !job.live)
      throw new Refusal(409, "job-open", "A video can be shared when it is done.");
    const record: Share = {
      secret: randomBytes(SECRET_BYTES).toString("base64url"),
      expires_unix_ms: Date.now() + days * DAY_MS,
      submitted_unix_ms: job.submitted_unix_ms,
      grant,
    };
    await this.#store.put(this.#buckets.cluster, shareKey(id), JSON.stringify(record));
    return this.job(owner, id);
  }

  async stopSharing(owner: string, id: string): Promise<Job> {
    await this.#own(owner, id);
    await this.#store.delete(this.#buckets.cluster, [shareKey(id)]);
    return this.job(owner, id);
  }

  /** The video behind a shared address. */
  async shared(id: string, secret: string): Promise<Job> {
    // Read for each file, because the owner can stop sharing at any moment.
    const text = isJobId(id) && (await this.#store.read(this.#buckets.cluster, shareKey(id)));
    const share = text ? (JSON.parse(text) as Share) : undefined;
    if (share && share.secret === secret) {
      let job = await this.#index.job(id, UNCHANGED_MS);
      if (job?.state !== "done" || !isCurrent(share, job)) job = await this.#index.job(id, LIVE_MS);
      if (
        job &&
        isCurrent(share, job) &&
        !(await this.#accounts.isRevoked(job.owner, share.grant))
      ) {
        const { expires_unix_ms } = share;
        return { ...job, share: { path: `/watch/${id}/${secret}`, expires_unix_ms } };
      }
    }
    throw new Refusal(
      404,
      "not-shared",
      "This video is not shared any more. Ask its owner for a new link.",
    );
  }

  /** One output, to display or to download: its URL, or its text. */
  async output(
    job: Job,
    name: string,
    download: boolean,
    origin: Origin,
  ): Promise<string | TextFile> {
    const id = job.job;
    const output = job.outputs.find((one) => one.name === name);
    if (!output || !isFileName(name)) {
      throw new Refusal(404, "file-unknown", "This video has no such file.");
    }
    const [key, contentType] = [keys.output(id, name), contentTypeOf(name)];
    if (IS_TEXT.test(name) && !download) {
      const text = await this.#readText(key, output.sha256);
      if (text !== undefined) return { text, contentType };
    }
    const as = { contentType, ...(download ? { downloadAs: downloadName(job.file, name) } : {}) };
    return this.#store.signGet(
      this.#buckets.results,
      key,
      as,
      download ? DOWNLOAD_SECONDS : PLAY_SECONDS,
      origin,
    );
  }

  /** A playlist of a video that is being transcoded, or the URL of one of its segments. */
  async preview(
    user: string,
    id: string,
    name: string,
    origin: Origin,
  ): Promise<string | TextFile> {
    const known = await this.#index.job(id, FRESH_MS);
    // Another instance of the service may have told the page that the video can be played.
    const { playable_s } = this.#visible(
      user,
      known?.playable_s ? known : await this.#index.job(id),
    );
    const unknown = new Refusal(404, "preview-unknown", "This video has no such preview now.");
    if (!playable_s || !isArtifactName(name)) throw unknown;
    const { results } = this.#buckets;
    const [key, contentType] = [keys.artifact(id, name), contentTypeOf(name)];
    if (!name.endsWith(".m3u8"))
      return this.#store.signGet(results, key, { contentType }, DOWNLOAD_SECONDS, origin);
    const whole = await this.#readText(key);
    const text = whole && cut(Buffer.concat(whole).toString(), playable_s);
    if (!text) throw unknown;
    return { text, contentType };
  }

  /** A playlist of a broadcast that was just read, or the URL of one of its segments. */
  async live(job: Job, name: string, origin: Origin): Promise<string | TextFile> {
    const live = job.live?.is_playable && this.#index.live(job.job);
    const unknown = new Refusal(404, "live-unknown", "This broadcast has no such file now.");
    if (!live || !isArtifactName(name)) throw unknown;
    const { results } = this.#buckets;
    const [key, contentType] = [keys.artifact(job.job, name), contentTypeOf(name)];
    if (!name.endsWith(".m3u8"))
      return this.#store.signGet(results, key, { contentType }, DOWNLOAD_SECONDS, origin);
    const stored = name === LIVE_MASTER_PLAYLIST && (await this.#readText(key));
    const text = stored
      ? masterOf(Buffer.concat(stored).toString(), live)
      : mediaPlaylist(name, live);
    if (!text) throw unknown;
    return { text, contentType };
  }

  /** `sha256` tells the versions apart: a video that is uploaded again can get the same keys. */
  #readText(key: string, sha256 = ""): Promise<Buffer[] | undefined> {
    const read = () => this.#store.readChunks(this.#buckets.results, key, MAX_TEXT_BYTES);
    return this.#texts.get(`${key} ${sha256}`, UNCHANGED_MS, read);
  }
}

function contentTypeOf(name: string): string {
  return CONTENT_TYPES.get(path.extname(name)) ?? "application/octet-stream";
}

/** Length of the secret in a link. */
const SECRET_BYTES = 16;
const DAY_MS = 24 * 3600 * 1000;

/** A name from a worker's record must not lead to another directory. */
function isFileName(name: string): boolean {
  return /^(?!\.\.?$)[^/\\]+$/.test(name);
}

/** `holiday.mov` and `360p.mp4` make `holiday 360p.mp4`. */
export function downloadName(file: string, output: string): string {
  const dot = file.lastIndexOf(".");
  return `${dot > 0 ? file.slice(0, dot) : file} ${output}`;
}
