// The input of a job, which is an upload or a broadcast: `JobInput` in pipeline/jobs.

import { broadcastJobId, jobId, ownerOf } from "./ids.ts";
import type { JobInput, Submitted, Upload } from "./records.ts";

export function isUpload(input: JobInput): input is Upload {
  return "key" in input;
}

export function inputOwner(input: JobInput): string {
  return isUpload(input) ? ownerOf(input.key) : input.owner;
}

/** Derives the id that a job with this record must have. The id covers the owner. */
export function computeJobId(record: Submitted): string {
  if (isUpload(record)) return jobId(record.bucket, record.key, record.etag, record);
  return broadcastJobId(record);
}
