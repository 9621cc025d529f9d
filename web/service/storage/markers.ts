// The empty objects by which jobs are found: `Submitted::markers` in pipeline/jobs.

import { isJobId, isValidOwner } from "./ids.ts";
import { getInputOwner, isFromStream, isUpload } from "./input.ts";
import { keys, LAST_UNIX_MS } from "./records.ts";
import type { Broadcast, Submitted } from "./records.ts";

/** A marker can be written this long after its time. */
export const MARKER_DELAY_MS = 5 * 60_000;

/** A key in `newest/`, `owners/`, `streams/`, `output-sizes/` or `deleted-retries/`. */
export interface Marker {
  key: string;
  job: string;
  submittedUnixMs: number;
  /** It has the form RANK-JOB, which sorts the newest job first. */
  position: string;
  /** The size of the upload in `owners/`, and the size of all outputs in `output-sizes/`. */
  bytes: number;
}

/** Inverts a timestamp, because S3 only lists keys in ascending order. */
export function computeRank(unixMs: number): string {
  return String(Math.max(0, LAST_UNIX_MS - unixMs));
}

type RankedJob = Pick<Submitted, "job" | "submitted_unix_ms">;

/** Sorts jobs in the order in which S3 lists their markers. */
export function newestFirst(a: RankedJob, b: RankedJob): number {
  return b.submitted_unix_ms - a.submitted_unix_ms || a.job.localeCompare(b.job);
}

export function listMarkerKeys(submitted: Submitted): string[] {
  const { job, submitted_unix_ms } = submitted;
  const owner = getInputOwner(submitted);
  const rank = computeRank(submitted_unix_ms);
  const storedBytes = isUpload(submitted) ? submitted.size : 0;
  const owned = isValidOwner(owner) ? [keys.owned(owner, rank, job, String(storedBytes))] : [];
  const streamed = isFromStream(submitted) ? [getStreamMarkerKey(submitted)] : [];
  return [keys.open(job), keys.newest(rank, job), ...owned, ...streamed];
}

/** Returns the marker by which a stream's broadcast or export is found. */
export function getStreamMarkerKey(submitted: Submitted & Broadcast): string {
  const { job, owner, stream, export: interval } = submitted;
  if (interval) return keys.export(owner, stream, String(interval.from_unix_ms), job);
  return keys.broadcast(owner, stream, computeRank(submitted.submitted_unix_ms), job);
}

/** The prefix of the marker that `publish` writes for the outputs of one job. */
export function outputSizePrefix(submitted: Submitted): string {
  const { job, submitted_unix_ms } = submitted;
  return keys.output_size(getInputOwner(submitted), computeRank(submitted_unix_ms), job, "");
}

export function parseMarker(key: string): Marker | undefined {
  const [, rank, job = "", bytes = 0] = /\/(\d{13})-(\w+)(?:-(\d+))?$/.exec(key) ?? [];
  if (!isJobId(job)) return undefined;
  const submittedUnixMs = LAST_UNIX_MS - Number(rank);
  return { key, job, submittedUnixMs, position: `${rank}-${job}`, bytes: Number(bytes) };
}
