// The empty objects by which jobs are found: `Submitted::markers` in pipeline/jobs.

import { isJobId, isOwner } from "./ids.ts";
import { inputOwner, isUpload } from "./input.ts";
import { keys, LAST_UNIX_MS } from "./records.ts";
import type { Submitted } from "./records.ts";

/** A key in `newest/`, `owners/` or `output-sizes/`. */
export interface Marker {
  key: string;
  job: string;
  submittedUnixMs: number;
  /** RANK-JOB. It sorts the newest job first. */
  position: string;
  /** Of the upload in `owners/`, and of the outputs in `output-sizes/`. */
  bytes: number;
}

export function rankOf(unixMs: number): string {
  return String(Math.max(0, LAST_UNIX_MS - unixMs));
}

export function markersOf(submitted: Submitted): string[] {
  const { job, submitted_unix_ms } = submitted;
  const owner = inputOwner(submitted);
  const rank = rankOf(submitted_unix_ms);
  const storedBytes = isUpload(submitted) ? submitted.size : 0;
  const owned = isOwner(owner) ? [keys.owned(owner, rank, job, String(storedBytes))] : [];
  return [keys.open(job), keys.newest(rank, job), ...owned];
}

/** The prefix of the marker that `publish` writes for the outputs of one job. */
export function outputSizePrefix(submitted: Submitted): string {
  const { job, submitted_unix_ms } = submitted;
  return keys.output_size(inputOwner(submitted), rankOf(submitted_unix_ms), job, "");
}

export function parseMarker(key: string): Marker | undefined {
  const [, rank, job = "", bytes = 0] = /\/(\d{13})-(\w+)(?:-(\d+))?$/.exec(key) ?? [];
  if (!isJobId(job)) return undefined;
  const submittedUnixMs = LAST_UNIX_MS - Number(rank);
  return { key, job, submittedUnixMs, position: `${rank}-${job}`, bytes: Number(bytes) };
}
