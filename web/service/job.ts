// Builds the API's view of a job from its records, which `job-index.ts` reads from S3.

import { hasEnded } from "./broadcast.ts";
import { computeUploadJobId, decodeFileName, encodeFileName } from "./ids.ts";
import type { JobSettings } from "./ids.ts";
import { getInputOwner, isUpload } from "./input.ts";
import {
  DEFAULT_RECIPE,
  EDITS_METADATA,
  RECIPE_METADATA,
  RECIPE_VERSION_METADATA,
} from "./records.ts";
import type { CatalogEntry, Closed, JobResult, Plan, Share, Submitted } from "./records.ts";
import { Edits } from "./schema.ts";
import type { Job, JobState } from "./schema.ts";

export function isShareValid(share: Share, job: { submitted_unix_ms: number }): boolean {
  return share.expires_unix_ms > Date.now() && share.submitted_unix_ms === job.submitted_unix_ms;
}

export function isFinished(job: Job): boolean {
  return job.state === "done" || job.state === "failed" || job.state === "cancelled";
}

/** Spark's errors name instances by id, address or EC2 host name, which users must not see. */
export function maskInstances(text: string): string {
  return text.replace(/\b(i-[0-9a-f]{8,17}|\d{1,3}(\.\d{1,3}){3}|ip(-\d{1,3}){4})\b/g, "[host]");
}

/** Everything that is stored about one job. */
export interface Records {
  submitted: Submitted;
  /** The S3 metadata of the upload, which is empty for a broadcast. */
  metadata: Record<string, string>;
  plan: Plan | undefined;
  result: JobResult | undefined;
  closed: Closed | undefined;
  cancelRequested: boolean;
  share: Share | undefined;
}

export function buildJob(records: Records): Job {
  const { submitted, plan, closed, share } = records;
  const id = submitted.job;
  const result = closed ?? records.result;
  const running = !closed && result?.state === "processing" ? result : undefined;
  const plannedOutputs = plan?.outputs ?? [];
  const sheet = plannedOutputs.find(({ kind }) => kind === "contact_sheet");
  const duration = result?.video?.duration_s ?? plan?.duration_s ?? result?.audio?.duration_s;

  return {
    job: id,
    owner: getInputOwner(submitted),
    state: getState(records),
    file: isUpload(submitted) ? decodeFileName(submitted.key, records.metadata) : submitted.title,
    bytes: isUpload(submitted) ? submitted.size : null,
    recipe: submitted.recipe,
    edits: parseEdits(submitted),
    submitted_unix_ms: submitted.submitted_unix_ms,
    closed_unix_ms: closed?.closed_unix_ms ?? null,
    duration_s: duration ?? null,
    cpu_s: result?.cpu_s ?? null,
    chunks: running?.chunks || null,
    progress: running?.progress ?? null,
    playable_s: running?.playable_s || null,
    live: getLiveStatus(records),
    is_broadcast: !isUpload(submitted),
    // The worker is left out, because only administrators may see instances.
    failed_attempts: (result?.failed_attempts ?? []).map(({ task, attempt, reason }) => ({
      task,
      attempt,
      reason: maskInstances(reason),
    })),
    cancel_requested: records.cancelRequested && !closed,
    reason: result?.reason ? maskInstances(result.reason) : null,
    reason_code: running?.reason_code ?? null,
    outputs: (result?.outputs ?? []).map((output) => {
      const { name, bytes, sha256, part_bytes = null, content_type, language = null } = output;
      const kind = plannedOutputs.find((planned) => planned.name === name)?.kind ?? null;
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

function getLiveStatus({ submitted, result, closed }: Records): Job["live"] {
  if (isUpload(submitted) || closed) return null;
  const live = result?.live;
  return {
    is_playable: Boolean(live?.segments.length),
    has_ended: live ? hasEnded(live) : Boolean(result && result.state !== "processing"),
    notes: live?.notes ?? [],
  };
}

function getState({ plan, result, closed }: Records): JobState {
  if (closed) return closed.state === "processing" ? "closing" : closed.state;
  // If the driver has finished, `publish` still has to close the job.
  if (result) return result.state === "processing" ? "processing" : "closing";
  return plan ? "queued" : "uploaded";
}

export function parseJobSettings(metadata: Record<string, string>): JobSettings {
  const edits = metadata[EDITS_METADATA];
  return {
    recipe: metadata[RECIPE_METADATA] || DEFAULT_RECIPE,
    recipe_version: metadata[RECIPE_VERSION_METADATA] ?? null,
    ...(edits ? { edits } : {}),
  };
}

export function buildUploadMetadata(
  name: string,
  recipe: CatalogEntry,
  edits: Edits,
): Record<string, string> {
  const metadata = {
    "vp-name": encodeFileName(name),
    [RECIPE_METADATA]: recipe.name,
    [RECIPE_VERSION_METADATA]: recipe.version,
  };
  return Object.keys(edits).length
    ? { ...metadata, [EDITS_METADATA]: JSON.stringify(edits) }
    : metadata;
}

/**
 * Any S3 client can have written the edits. Invalid ones are ignored here, and `ingest` refuses
 * them.
 */
function parseEdits({ edits }: JobSettings): Edits {
  try {
    return Edits.parse(JSON.parse(edits ?? "{}"));
  } catch {
    return {};
  }
}

/** Creates the record that makes an upload visible as a job. */
export function createSubmission(
  bucket: string,
  key: string,
  etag: string,
  size: number,
  { recipe, recipe_version, edits }: JobSettings,
): Submitted {
  return {
    job: computeUploadJobId(bucket, key, etag, { recipe, edits }),
    bucket,
    key,
    etag,
    size,
    recipe,
    recipe_version,
    edits,
    submitted_unix_ms: Date.now(),
  };
}
