// The video and the rows of a stream, across its broadcasts. They outlast the stream's deletion.

import { z } from "zod";
import { ApiError } from "../common/api-error.ts";
import { ReadCache } from "../common/read-cache.ts";
import type { JobActions } from "../jobs/actions.ts";
import type { JobIndex } from "../jobs/job-index.ts";
import type { Archive, LocatedPart, Parts } from "../live/archive.ts";
import {
  ARCHIVE_MASTER_PLAYLIST,
  buildArchivePlaylists,
  parseArchivedName,
} from "../live/playlists.ts";
import { isStreamId, refuseUnknownStream } from "../live/streams.ts";
import type { Streams } from "../live/streams.ts";
import type { Job, RowsPage } from "../model/schema.ts";
import type { Marker } from "../storage/markers.ts";
import {
  keys,
  LAST_UNIX_MS,
  LIVE_RECIPE,
  MAX_EXPORT_HOURS,
  MAX_REGISTRATION_DELAY_MS,
} from "../storage/records.ts";
import type { CatalogEntry, Interval } from "../storage/records.ts";
import type { Origin } from "../storage/s3.ts";
import { getContentType, LIVE_GRACE_MS } from "./job-files.ts";
import type { FileResponse, JobFiles } from "./job-files.ts";
import type { Rows, RowsRequest } from "./rows.ts";

const HOUR_MS = 3600 * 1000;
/** A playlist costs one request for each part that is not cached. */
const MAX_PLAYLIST_HOURS = 1;
/** All viewers and followers of a stream share one look for a new broadcast within this time. */
const BROADCASTS_MAX_AGE_MS = 2000;

const NOTHING_SENT = "The publisher sent no video then.";
const NO_BROADCAST = "Nothing was sent then, or that broadcast has expired or was deleted.";

export interface StreamPath {
  owner: string;
  id: string;
}

/** As text this is `JOB-ROWS_CURSOR`, followed by `-sTIME` until a row has reached that time. */
interface Cursor {
  job?: string;
  after?: string;
  sinceUnixMs: number;
}

interface Broadcasts {
  /** The id of the newest broadcast before they were listed. */
  newest: string | undefined;
  /** The oldest comes first. */
  markers: Marker[];
}

interface VideoArchive {
  job: Job;
  archive: Archive;
}

interface Dependencies {
  index: JobIndex;
  actions: JobActions;
  streams: Streams;
  files: JobFiles;
  rows: Rows;
  parts: Parts;
}

export class StreamContent {
  readonly #dependencies: Dependencies;
  readonly #broadcasts = new ReadCache<Broadcasts>(1000);
  readonly #newestIds = new ReadCache<string | undefined>(1000);

  constructor(dependencies: Dependencies) {
    this.#dependencies = dependencies;
  }

  async findNewestBroadcast(stream: StreamPath): Promise<Job | undefined> {
    const newest = await this.#findNewestId(stream);
    return newest === undefined ? undefined : this.#readBroadcast(stream, newest);
  }

  /**
   * Serves the HLS of the newest broadcast. The names in its playlists begin with its id, so a
   * player stays with that broadcast up to its end, even if the next one has begun.
   */
  async serveLive(stream: StreamPath, name: string, origin: Origin): Promise<FileResponse> {
    const newest = await this.#findNewestId(stream);
    const [, id = newest, ownName = name] = /^(\w{20})\.(.*)$/.exec(name) ?? [];
    const isRecent =
      id !== undefined && (id === newest || (await this.#isJustReplaced(stream, id)));

    const job = isRecent && (await this.#readBroadcast(stream, id));
    if (!job) throw new ApiError(404, "live-unknown", "Nobody is sending to this stream.");
    return this.#dependencies.files.serveLive(job, ownName, origin, `${job.job}.`);
  }

  /** Serves a playlist of an interval, or a file that such a playlist names. */
  async serveArchive(
    stream: StreamPath,
    interval: Interval,
    name: string,
    origin: Origin,
  ): Promise<FileResponse> {
    checkDuration(interval, "A playlist", MAX_PLAYLIST_HOURS);
    const broadcasts = await this.#selectBroadcasts(stream, interval);
    const file = parseArchivedName(name);
    if (file && broadcasts.includes(file.job)) {
      return this.#dependencies.files.signArchived(file.key, name, origin);
    }

    const parts: LocatedPart[] = [];
    const archives = await this.#readArchives(stream, broadcasts);
    for (const { archive } of archives) {
      parts.push(...(await this.#dependencies.parts.list(archive, interval)));
    }

    const playlists = buildArchivePlaylists(parts, interval);
    if (!playlists) refuseEmptyInterval(await this.#explainAbsence(archives, parts, interval));
    const text = playlists.get(name);
    if (text) return { text, contentType: getContentType(name) };
    throw new ApiError(404, "file-unknown", `The master playlist is ${ARCHIVE_MASTER_PLAYLIST}.`);
  }

  /** Submits a job that makes a video of an interval, which ends now at the latest. */
  async export(stream: StreamPath, wanted: Interval, recipe?: CatalogEntry): Promise<string> {
    const { actions, parts, streams } = this.#dependencies;
    if (wanted.from_unix_ms > Date.now()) {
      throw new ApiError(400, "bad-request", "An export cannot begin in the future.");
    }
    const interval = { ...wanted, to_unix_ms: Math.min(wanted.to_unix_ms, Date.now()) };
    checkDuration(interval, "An export", MAX_EXPORT_HOURS);

    const broadcasts = await this.#selectBroadcasts(stream, interval);
    if (!broadcasts.length) refuseEmptyInterval(NO_BROADCAST);
    let bytes = 0;
    for (const { archive } of await this.#readArchives(stream, broadcasts)) {
      bytes += await parts.measure(archive, interval);
    }

    const name = (await streams.readName(stream.owner, stream.id)) ?? stream.id;
    const startMinute = new Date(interval.from_unix_ms).toISOString().slice(0, 16);
    const title = `Export of ${name.replaceAll("/", " ")}, ${startMinute.replace("T", " ")} UTC`;
    const source = { owner: stream.owner, stream: stream.id, title, export: interval };
    const settings = { recipe: recipe?.name ?? LIVE_RECIPE, recipe_version: recipe?.version };
    return actions.export({ ...source, ...settings }, bytes);
  }

  /** `is_complete` means that no broadcast runs. A later one continues at `next`. */
  async readRows(stream: StreamPath, name: string, request: RowsRequest): Promise<RowsPage> {
    const { rows } = this.#dependencies;
    const cursor = request.after
      ? parseCursor(request.after)
      : { sinceUnixMs: request.sinceUnixMs ?? 0 };
    const broadcasts = await this.#listBroadcasts(stream);
    const index = findBroadcast(broadcasts, cursor);
    const current = broadcasts[index];
    if (!current) return { rows: [], next: formatCursor(cursor), is_complete: true };

    const job = await this.#readBroadcast(stream, current.job);
    if (!job) return this.readRows(stream, name, request);

    // An earlier broadcast may have lacked these rows, or have ended without any segment.
    const hasRows = (job.live?.rows?.names ?? job.archive?.rows)?.includes(name);
    const page =
      hasRows || index === broadcasts.length - 1
        ? await rows.read(job, name, { ...request, ...cursor, after: cursor.after })
        : { rows: [], next: "0", is_complete: true };
    const firstDue = page.rows.findIndex((row) => Number(row.unix_ms) >= cursor.sinceUnixMs);
    const isWaiting = cursor.sinceUnixMs > 0 && firstDue < 0;

    const following = page.is_complete ? broadcasts[index + 1] : undefined;
    const position = following ? { job: following.job } : { job: job.job, after: page.next };
    return {
      rows: isWaiting ? [] : page.rows.slice(Math.max(0, firstDue)),
      next: formatCursor({ ...position, sinceUnixMs: isWaiting ? cursor.sinceUnixMs : 0 }),
      is_complete: page.is_complete && !following,
    };
  }

  /** No record names the newest broadcast if that is of format version 0. */
  async #findNewestId(stream: StreamPath): Promise<string | undefined> {
    return (await this.#readNewestId(stream)) ?? (await this.#listBroadcasts(stream)).at(-1)?.job;
  }

  #readNewestId({ owner, id }: StreamPath): Promise<string | undefined> {
    if (!isStreamId(id)) refuseUnknownStream();
    const read = () => this.#dependencies.streams.readNewestBroadcast(owner, id);
    return this.#newestIds.get(`${owner}/${id}`, BROADCASTS_MAX_AGE_MS, read);
  }

  async #isJustReplaced(stream: StreamPath, jobId: string): Promise<boolean> {
    const broadcasts = await this.#listBroadcasts(stream);
    const index = broadcasts.findIndex(({ job }) => job === jobId);
    const replacedUnixMs = broadcasts[index + 1]?.submittedUnixMs ?? Infinity;
    return index >= 0 && replacedUnixMs > Date.now() - LIVE_GRACE_MS;
  }

  /** Lists the broadcasts, oldest first. It throws if there are none, and no such stream either. */
  async #listBroadcasts({ owner, id }: StreamPath): Promise<Marker[]> {
    const { index, streams } = this.#dependencies;
    const newest = await this.#readNewestId({ owner, id });

    const prefix = keys.broadcasts(owner, id);
    const known = this.#broadcasts.last(prefix);
    const maxAgeMs = known?.newest === newest ? BROADCASTS_MAX_AGE_MS : 0;
    const { markers } = await this.#broadcasts.get(prefix, maxAgeMs, async (last) => {
      const isCurrent = last && last.newest === newest;
      const broadcasts = isCurrent
        ? last
        : { newest, markers: (await Array.fromAsync(index.scanMarkers(prefix))).reverse() };
      const exists = broadcasts.markers.length || (await streams.readName(owner, id)) !== undefined;
      return exists ? broadcasts : refuseUnknownStream();
    });
    return markers;
  }

  /** Returns undefined for a broadcast that was deleted, and takes it off the stream's list. */
  async #readBroadcast({ owner, id }: StreamPath, jobId: string): Promise<Job | undefined> {
    const job = await this.#dependencies.index.getWatched(jobId);
    if (job?.owner === owner) return job;

    const cached = this.#broadcasts.last(keys.broadcasts(owner, id));
    if (cached) cached.markers = cached.markers.filter((marker) => marker.job !== jobId);
    return undefined;
  }

  /** Returns the jobs of the broadcasts that can have video from an interval. */
  async #selectBroadcasts(stream: StreamPath, interval: Interval): Promise<string[]> {
    const broadcasts = await this.#listBroadcasts(stream);
    const first = findBroadcast(broadcasts, { sinceUnixMs: interval.from_unix_ms });
    const latestUnixMs = interval.to_unix_ms + MAX_REGISTRATION_DELAY_MS;
    const selected = broadcasts.slice(first).filter((each) => each.submittedUnixMs < latestUnixMs);
    return selected.map(({ job }) => job);
  }

  async #readArchives(stream: StreamPath, ids: string[]): Promise<VideoArchive[]> {
    const { index, parts } = this.#dependencies;
    const archives: VideoArchive[] = [];
    for (const id of ids) {
      const job = await this.#readBroadcast(stream, id);
      if (job)
        archives.push({ job, archive: await parts.extend(index.cachedArchive(id, "video")) });
    }
    return archives;
  }

  /** Says why an interval has no video. `overlapping` are its parts. */
  async #explainAbsence(
    archives: VideoArchive[],
    overlapping: LocatedPart[],
    { from_unix_ms, to_unix_ms }: Interval,
  ): Promise<string> {
    const { index, parts } = this.#dependencies;
    const last = archives.findLast(({ job }) => job.submitted_unix_ms < to_unix_ms);
    if (!last || from_unix_ms > Date.now()) return NO_BROADCAST;

    const { job, archive } = last;
    const input = index.cachedBroadcast(job.job);
    if (input?.renditions === 0) return "The stream's recipe keeps no video.";
    if (overlapping.some(({ video, audio }) => !video && !audio)) {
      return "It was not recorded, because the quota was full.";
    }

    if (from_unix_ms < archive.end.unix_ms) {
      const next = await parts.find(archive, (end) => end.unix_ms <= from_unix_ms);
      if (!next || next.start.unix_ms > from_unix_ms) {
        return "It has expired, or was deleted to make room.";
      }
      const tracks = [next.video, next.audio].filter((track) => track != null);
      const numbers = tracks.map(({ segments }) => segments[0]?.place?.number ?? 0);
      return tracks.length > 0 && Math.min(...numbers) > next.start.segment
        ? "It is damaged, or its transform was over an hour behind."
        : NOTHING_SENT;
    }
    if (!job.live) return NO_BROADCAST;
    if (input?.hides_original) return "It is not archived yet, or the transform is behind.";

    // The segment after the newest one may be arriving.
    const newest = index.cachedWindow(job.job)?.entries.at(-1)?.stored;
    const sentUnixMs = (newest?.unix_ms ?? Infinity) + 2000 * (input?.target_s ?? 0);
    return from_unix_ms < sentUnixMs
      ? "It is not archived yet, which takes a minute."
      : NOTHING_SENT;
  }
}

/** Returns the index of the cursor's broadcast, or else of the one that ran at its time. */
function findBroadcast(broadcasts: Marker[], { job, sinceUnixMs }: Cursor): number {
  if (!job) {
    const index = broadcasts.findLastIndex(({ submittedUnixMs }) => submittedUnixMs <= sinceUnixMs);
    return Math.max(0, index);
  }

  const index = broadcasts.findIndex((broadcast) => broadcast.job === job);
  if (index >= 0) return index;
  const problem = "The broadcast of this cursor has expired or was deleted.";
  throw new ApiError(410, "rows-expired", `${problem} Continue with ?since_unix_ms=TIME.`);
}

/** tests/cases/archive.json keeps this in step with Rust. */
export function parseCursor(text: string): Cursor {
  const pattern = /^(?:([0-9a-f]{20})(?:-(\d+(?:-\d+-\d+)?))?(?:-(?=s)|$))?(?:s(\d{1,15}))?$/;
  const match = text && pattern.exec(text);
  if (match) return { job: match[1], after: match[2], sinceUnixMs: Number(match[3] ?? 0) };
  throw new ApiError(400, "bad-request", "after: expected `next` of an earlier response.");
}

function formatCursor({ job, after, sinceUnixMs }: Cursor): string {
  const since = sinceUnixMs || !job ? `s${sinceUnixMs}` : "";
  return [job, after, since].filter(Boolean).join("-");
}

/** Parses two Unix times in milliseconds from the path of a request. */
export function parseInterval(from: string, to: string): Interval {
  const parse = (name: string, text: string) => {
    const { data: unixMs } = z.coerce.number().int().min(0).max(LAST_UNIX_MS).safeParse(text);
    if (unixMs !== undefined) return unixMs;
    throw new ApiError(400, "bad-request", `${name}: expected a Unix time in milliseconds.`);
  };
  return { from_unix_ms: parse("from", from), to_unix_ms: parse("to", to) };
}

function checkDuration(interval: Interval, subject: string, maxHours: number): void {
  const durationMs = interval.to_unix_ms - interval.from_unix_ms;
  if (durationMs > 0 && durationMs <= maxHours * HOUR_MS) return;
  const message = `${subject} ends after its start, and lasts at most ${maxHours} h.`;
  throw new ApiError(400, "bad-request", message);
}

function refuseEmptyInterval(cause: string): never {
  const problem = "The stream's archive has no video from this time.";
  throw new ApiError(404, "archive-empty", `${problem} ${cause}`);
}
