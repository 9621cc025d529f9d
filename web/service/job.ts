// One job, computed from its records on S3. Pure functions: `job-index.ts` reads the records.

import { hasEnded } from "./broadcast.ts";
import { encodedName, fileName, jobId } from "./ids.ts";
import type { Settings } from "./ids.ts";
import { inputOwner, isUpload } from "./input.ts";
import { DEFAULT_RECIPE, EDITS_METADATA, RECIPE_METADATA } from "./records.ts";
import type { Closed, Grant, JobResult, Plan, Submitted } from "./records.ts";
import { Edits } from "./schema.ts";
import type { Job, JobState } from "./schema.ts";

/** `web/shares/JOB.json`. Workers can write the results bucket, so it is in the cluster's. */
export interface Share {
  /** Part of the link. Anybody who has it can watch the video. */
  secret: string;
  expires_unix_ms: number;
  /** Of the job. A video that is deleted and uploaded again can get the same job id. */
  submitted_unix_ms: number;
  grant?: Grant;
}

export function isCurrent(share: Share, job: { submitted_unix_ms: number }): boolean {
  return share.expires_unix_ms > Date.now() && share.submitted_unix_ms === job.submitted_unix_ms;
}

export function isOver(job: Job): boolean {
  return job.state === "done" || job.state === "failed" || job.state === "cancelled";
}

/** Everything known of one job. */
export interface Records {
  submitted: Submitted;
  /** Metadata of the uploaded object. */
  metadata: Record<string, string>;
  plan: Plan | undefined;
  result: JobResult | undefined;
  closed: Closed | undefined;
  cancelRequested: boolean;
  share: Share | undefined;
}

export function jobOf(records: Records): Job {
  const { submitted, plan, closed, share } = records;
  const id = submitted.job;
  const result = closed ?? records.result;
  const running = !closed && result?.state === "processing" ? result : undefined;
  const planned = plan?.outputs ?? [];
  const sheet = planned.find(({ kind }) => kind === "contact_sheet");
  const duration = result?.video?.duration_s ?? plan?.duration_s ?? result?.audio?.duration_s;
  return {
    job: id,
    owner: inputOwner(submitted),
    state: stateOf(records),
    file: isUpload(submitted) ? fileName(submitted.key, records.metadata) : submitted.title,
    bytes: isUpload(submitted) ? submitted.size : null,
    recipe: submitted.recipe,
    edits: editsOf(submitted),
    submitted_unix_ms: submitted.submitted_unix_ms,
    closed_unix_ms: closed?.closed_unix_ms ?? null,
    duration_s: duration ?? null,
    chunks: running?.chunks || null,
    progress: running?.progress ?? null,
    playable_s: running?.playable_s || null,
    live: liveOf(records),
    is_broadcast: !isUpload(submitted),
    failed_attempts: (result?.failed_attempts ?? []).map((failure) => ({
      ...failure,
      worker: failure.worker ?? null,
    })),
    cancel_requested: records.cancelRequested && !closed,
    reason: result?.reason ?? null,
    reason_code: running?.reason_code ?? null,
    outputs: (result?.outputs ?? []).map((output) => {
      const { name, bytes, sha256, part_bytes = null, content_type, language = null } = output;
      const kind = planned.find((one) => one.name === name)?.kind ?? null;
      return { name, kind, bytes, sha256, part_bytes, content_type, language };
    }),
    share: share
      ? { path: `/watch/${id}/${share.secret}`, expires_unix_ms: share.expires_unix_ms }
      : null,
    // A shorter video may have fewer frames than the sheet has tiles.
    contact_sheet:
      sheet && duration && duration >= 1
        ? { name: sheet.name, columns: sheet.columns ?? 1, rows: sheet.rows ?? 1 }
        : null,
  };
}

function liveOf({ submitted, result, closed }: Records): Job["live"] {
  if (isUpload(submitted) || closed) return null;
  const live = result?.live;
  return {
    is_playable: Boolean(live?.segments.length),
    has_ended: live ? hasEnded(live) : Boolean(result && result.state !== "processing"),
    notes: live?.notes ?? [],
  };
}

function stateOf({ plan, result, closed }: Records): JobState {
  if (closed) return closed.state === "processing" ? "closing" : closed.state;
  // If the driver has finished, `publish` still has to close the job.
  if (result) return result.state === "processing" ? "processing" : "closing";
  return plan ? "queued" : "uploaded";
}

export function settingsOf(metadata: Record<string, string>): Settings {
  const edits = metadata[EDITS_METADATA];
  return { recipe: metadata[RECIPE_METADATA] || DEFAULT_RECIPE, ...(edits ? { edits } : {}) };
}

export function uploadMetadata(name: string, recipe: string, edits: Edits): Record<string, string> {
  const metadata = { "vp-name": encodedName(name), [RECIPE_METADATA]: recipe };
  return Object.keys(edits).length ? { ...metadata, [EDITS_METADATA]: JSON.stringify(edits) } : metadata;
}

/** Any S3 client can have written them. `ingest` refuses those that are not valid. */
function editsOf({ edits }: Settings): Edits {
  try {
    return Edits.parse(JSON.parse(edits ?? "{}"));
  } catch {
    return {};
  }
}

/** The record that makes an upload visible as a job. Each uploading program writes it. */
export function submittedNow(
  bucket: string,
  key: string,
  etag: string,
  size: number,
  { recipe, edits }: Settings,
): Submitted {
  return {
    job: jobId(bucket, key, etag, { recipe, edits }),
    bucket,
    key,
    etag,
    size,
    recipe,
    edits,
    submitted_unix_ms: Date.now(),
  };
}
