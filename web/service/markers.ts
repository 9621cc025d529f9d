// The empty objects by which jobs are found: `Submitted::markers` in pipeline/jobs.

import { isJobId, isOwner, ownerOf } from "./ids.ts";
import { keys } from "./records.ts";
import type { Submitted } from "./records.ts";

const LAST_UNIX_MS = 9_999_999_999_999;

/** A key in `newest/`, `owners/` or `made/`. */
export interface Marker {
  key: string;
  job: string;
  submittedUnixMs: number;
  /** RANK-JOB. It sorts the newest job first. */
  position: string;
  /** Of the upload in `owners/`, and of the outputs in `made/`. */
  bytes: number;
}

export function rankOf(unixMs: number): string {
  return String(Math.max(0, LAST_UNIX_MS - unixMs));
}

export function markersOf({ job, key, size, submitted_unix_ms }: Submitted): string[] {
  const [owner, rank] = [ownerOf(key), rankOf(submitted_unix_ms)];
  const owned = isOwner(owner) ? [keys.owned(owner, rank, job, String(size))] : [];
  return [keys.open(job), keys.newest(rank, job), ...owned];
}

/** The prefix of the marker that `publish` writes for the outputs of one job. */
export function madeBy({ job, key, submitted_unix_ms }: Submitted): string {
  return keys.made(ownerOf(key), rankOf(submitted_unix_ms), job, "");
}

export function parseMarker(key: string): Marker | undefined {
  const [, rank, job = "", bytes = 0] = /\/(\d{13})-(\w+)(?:-(\d+))?$/.exec(key) ?? [];
  if (!isJobId(job)) return undefined;
  const submittedUnixMs = LAST_UNIX_MS - Number(rank);
  return { key, job, submittedUnixMs, position: `${rank}-${job}`, bytes: Number(bytes) };
}
