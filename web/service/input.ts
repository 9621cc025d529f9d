// The input of a job, which is an upload or a broadcast: `JobInput` in pipeline/jobs.

import { computeBroadcastJobId, computeUploadJobId, getOwner } from "./ids.ts";
import type { Broadcast, JobInput, Submitted, Upload } from "./records.ts";

export function isUpload(input: JobInput): input is Upload {
  return "key" in input;
}

/** An export has the same record as a broadcast, with an interval. */
export function isBroadcast(input: JobInput): input is Broadcast & { export?: null } {
  return !isUpload(input) && !input.export;
}

/** Batches are for operators, so the web app ignores their jobs and has no type for them. */
export function isBatchItem(record: object): boolean {
  return "batch" in record;
}

export function getInputOwner(input: JobInput): string {
  return isUpload(input) ? getOwner(input.key) : input.owner;
}

/** Derives the id that a job with this record must have. The id covers the owner. */
export function computeJobId(record: Submitted): string {
  if (isUpload(record)) return computeUploadJobId(record.bucket, record.key, record.etag, record);
  return computeBroadcastJobId(record);
}
