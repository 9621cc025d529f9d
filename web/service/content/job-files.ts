// Serves the files of a job: its outputs, its preview and its live HLS. Playlists and subtitles
// come from the service, and for everything else the browser is redirected to S3.

import path from "node:path";
import { ApiError } from "../common/api-error.ts";
import { ReadCache } from "../common/read-cache.ts";
import { IMMUTABLE_MAX_AGE_MS } from "../jobs/actions.ts";
import type { JobIndex } from "../jobs/job-index.ts";
import { buildLivePlaylist, findLiveKey, parseInitName } from "../live/playlists.ts";
import type { Job } from "../model/schema.ts";
import { isArtifactName } from "../storage/artifact-names.ts";
import { keys } from "../storage/records.ts";
import type { Trace } from "../storage/records.ts";
import { formatDisposition } from "../storage/s3.ts";
import type { Origin, ResponseHeaders, Store } from "../storage/s3.ts";
import { truncatePlaylist } from "./preview.ts";
import { readTrace } from "./traces.ts";

/** A player requests all byte ranges from one URL. When it expires, the web app gets a new one. */
const PLAYBACK_URL_SECONDS = 3600;
const DOWNLOAD_URL_SECONDS = 5 * 60;

/** Players get this long to reach the end of a broadcast. */
export const LIVE_GRACE_MS = 5 * 60_000;

/** Signing costs more than the rest of a request, so all viewers get one URL for this long. */
const SIGNATURE_MAX_AGE_MS = 60_000;

const TEXT_FILE_NAME = /\.(m3u8|mpd|vtt)$/;
/**
 * Workers write these files, and the service has little memory. For a day of video, an HLS playlist
 * needs 2 MB, and a DASH manifest of five renditions about 4 MB.
 */
const MAX_TEXT_BYTES = 4e6;

/**
 * The content type in a job's records is not trusted, because a compromised worker could use it to
 * serve HTML and scripts from the web app's origin.
 */
const CONTENT_TYPES = new Map([
  [".mp4", "video/mp4"],
  [".m4s", "video/mp4"],
  [".m4a", "audio/mp4"],
  [".jpg", "image/jpeg"],
  [".jpeg", "image/jpeg"],
  [".m3u8", "application/vnd.apple.mpegurl"],
  [".mpd", "application/dash+xml"],
  [".vtt", "text/vtt"],
  [".jsonl", "application/x-ndjson"],
]);

/** A file that the service sends itself, because it refers to others by relative URLs. */
export interface TextFile {
  text: string | Buffer[];
  contentType: string;
}

/** A file that the client gets from S3. */
export interface StoredFile {
  /** The signature covers the method, so S3 refuses HEAD for this URL. */
  url: string;
  /** Returns the headers with which S3 answers a GET of `url`. */
  readHeaders: () => Promise<Record<string, string>>;
}

export type FileResponse = StoredFile | TextFile;

/** The caller must already have checked that the user may see the job. */
export class JobFiles {
  readonly #store: Store;
  readonly #index: JobIndex;
  readonly #bucket: string;
  /** All responses with the same playlist or subtitles share one copy of its bytes. */
  readonly #textCache = new ReadCache<Buffer[] | undefined>(16);
  readonly #signedUrls = new ReadCache<string>(2000);

  constructor(store: Store, index: JobIndex, resultsBucket: string) {
    this.#store = store;
    this.#index = index;
    this.#bucket = resultsBucket;
  }

  async serveOutput(
    job: Job,
    name: string,
    isDownload: boolean,
    origin: Origin,
  ): Promise<FileResponse> {
    const output = job.outputs.find((output) => output.name === name);
    if (!output || !isFileName(name)) {
      throw new ApiError(404, "file-unknown", "This video has no such file.");
    }

    const key = keys.output(job.job, name);
    const contentType = getContentType(name);
    if (isDownload) {
      const headers = { contentType, downloadAs: buildDownloadName(job.file, name) };
      const url = await this.#store.signGet(
        this.#bucket,
        key,
        headers,
        DOWNLOAD_URL_SECONDS,
        origin,
      );
      return { url, readHeaders: () => this.#readHeaders(key, headers) };
    }
    if (TEXT_FILE_NAME.test(name)) {
      // A manifest gets its captions only as the job is closed, although its hash changes earlier.
      const text = await this.#readText(key, `${output.sha256} ${job.state}`);
      if (text !== undefined) return { text, contentType };
    }
    return this.#sign(key, PLAYBACK_URL_SECONDS, origin);
  }

  /** Serves a playlist or a segment of a video that is still being transcoded. */
  async servePreview(job: Job, name: string, origin: Origin): Promise<FileResponse> {
    const notFound = new ApiError(404, "preview-unknown", "This video has no such preview now.");
    if (!job.playable_s || !isArtifactName(name)) throw notFound;
    const key = keys.artifact(job.job, name);
    if (!name.endsWith(".m3u8")) return this.#sign(key, DOWNLOAD_URL_SECONDS, origin);

    const buffers = await this.#readText(key);
    const text = buffers && truncatePlaylist(Buffer.concat(buffers).toString(), job.playable_s);
    if (!text) throw notFound;
    return { text, contentType: getContentType(name) };
  }

  /** Serves a file of a broadcast whose job was just read. Playlists put `prefix` before names. */
  async serveLive(job: Job, name: string, origin: Origin, prefix = ""): Promise<FileResponse> {
    const notFound = new ApiError(404, "live-unknown", "This broadcast has no such file now.");
    const isRecent = (job.closed_unix_ms ?? Infinity) > Date.now() - LIVE_GRACE_MS;
    const window = isRecent && (await this.#index.readWindow(job.job));
    if (!window || !window.input.renditions) throw notFound;

    const key = findLiveKey(name, window);
    if (key) return this.#sign(key, DOWNLOAD_URL_SECONDS, origin, name);

    const init = parseInitName(name);
    const bytes = init && (await this.#index.windows.readInit(window, init.kind, init.format));
    const text = bytes ? [bytes] : buildLivePlaylist(name, window, prefix);
    if (!text) throw notFound;
    return { text, contentType: getContentType(name) };
  }

  signArchived(key: string, name: string, origin: Origin): Promise<StoredFile> {
    return this.#sign(key, PLAYBACK_URL_SECONDS, origin, name);
  }

  readTrace(job: Job): Promise<Trace> {
    return readTrace(this.#store, this.#bucket, job.job);
  }

  async #sign(key: string, seconds: number, origin: Origin, name = key): Promise<StoredFile> {
    const headers = { contentType: getContentType(name) };
    const sign = () => this.#store.signGet(this.#bucket, key, headers, seconds, origin);
    const url = await this.#signedUrls.get(
      `${origin} ${seconds} ${key}`,
      SIGNATURE_MAX_AGE_MS,
      sign,
    );
    return { url, readHeaders: () => this.#readHeaders(key, headers) };
  }

  async #readHeaders(key: string, headers: ResponseHeaders): Promise<Record<string, string>> {
    const head = await this.#store.head(this.#bucket, key);
    if (!head) throw new ApiError(404, "file-unknown", "This video has no such file.");
    return {
      "accept-ranges": "bytes",
      "content-disposition": formatDisposition(headers),
      "content-length": String(head.bytes),
      "content-type": headers.contentType,
      etag: `"${head.etag}"`,
      "last-modified": new Date(head.modifiedUnixMs).toUTCString(),
    };
  }

  /** A key needs a `version`, because a video that is uploaded again can reuse its keys. */
  #readText(key: string, version = ""): Promise<Buffer[] | undefined> {
    const read = () => this.#store.readBuffers(this.#bucket, key, MAX_TEXT_BYTES);
    return this.#textCache.get(`${key} ${version}`, IMMUTABLE_MAX_AGE_MS, read);
  }
}

export function getContentType(name: string): string {
  return CONTENT_TYPES.get(path.extname(name)) ?? "application/octet-stream";
}

/** A name from a worker's record must not lead to another directory. */
function isFileName(name: string): boolean {
  return /^(?!\.\.?$)[^/\\]+$/.test(name);
}

/** Combines `holiday.mov` and `360p.mp4` into `holiday 360p.mp4`. */
export function buildDownloadName(uploadName: string, outputName: string): string {
  const dot = uploadName.lastIndexOf(".");
  const stem = dot > 0 ? uploadName.slice(0, dot) : uploadName;
  return `${stem} ${outputName}`;
}
