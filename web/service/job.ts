// Builds the API's view of a job from its records, which `job-index.ts` reads from S3.

import path from "node:path";
import { unescape } from "node:querystring";
import { hasEnded } from "./broadcast.ts";
import { computeUploadJobId, encodeFileName } from "./ids.ts";
import type { JobSettings } from "./ids.ts";
import { getInputOwner, isBroadcast, isUpload } from "./input.ts";
import {
  DEFAULT_RECIPE,
  EDITS_METADATA,
  NAME_METADATA,
  RECIPE_METADATA,
  RECIPE_VERSION_METADATA,
} from "./records.ts";
import type { CatalogEntry, Closed, JobResult, Plan, Share, Submitted } from "./records.ts";
import type { ObjectHead } from "./s3.ts";
import { Edits } from "./schema.ts";
import type { Job, JobState } from "./schema.ts";

export function isShareValid(share: Share, job: { submitted_unix_ms: number }): boolean {
  return share.expires_unix_ms > Date.now() && share.submitted_unix_ms === job.submitted_unix_ms;
}

/** Spark's errors name instances by id, address or EC2 host name, which users must not see. */
export function maskInstances(text: string): string {
  return text.replace(/\b(i-[0-9a-f]{8,17}|\d{1,3}(\.\d{1,3}){3}|ip(-\d{1,3}){4})\b/g, "[host]");
}

/** Everything that is stored about one job. */
export interface Records {
  submitted: Submitted;
  plan: Plan | undefined;
  result: JobResult | undefined;
  closed: Closed | undefined;
  cancelRequested: boolean;
  share: Share | undefined;
  /** The keys of the damaged records. */
  damaged: string[];
}

export function buildJob(records: Records): Job {
  const { submitted, plan, closed, share } = records;
  const id = submitted.job;
  const result = closed ?? records.result;
  const running = !closed && result?.state === "processing" ? result : undefined;
  const plannedOutputs = plan?.outputs ?? [];
  const sheet = plannedOutputs.find(({ kind }) => kind === "contact_sheet");
  const duration = result?.video?.duration_s ?? plan?.duration_s ?? result?.audio?.duration_s;
  const damage = records.damaged.map((key) => `The record ${key} is damaged.`);

  return {
    job: id,
    owner: getInputOwner(submitted),
    state: getState(records),
    file: isUpload(submitted)
      ? (submitted.file_name ?? path.posix.basename(submitted.key))
      : submitted.title,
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
    is_audio_only: Boolean(result?.audio && !result.video),
    is_broadcast: isBroadcast(submitted),
    stream: isUpload(submitted) ? null : submitted.stream,
    archive: result?.archive?.video.part
      ? { end_unix_ms: result.archive.video.unix_ms, rows: listRowsNames(plan) }
      : null,
    // The worker is left out, because only administrators may see instances.
    failed_attempts: (result?.failed_attempts ?? []).map(({ task, attempt, reason }) => ({
      task,
      attempt,
      reason: maskInstances(reason),
    })),
    cancel_requested: records.cancelRequested && !closed,
    reason: [maskInstances(result?.reason ?? ""), ...damage].join(" ").trim() || null,
    reason_code: running?.reason_code ?? null,
    warnings: (result?.warnings ?? []).map(({ code, message }) => ({
      code,
      message: maskInstances(message),
    })),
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

function listRowsNames(plan: Plan | undefined): string[] {
  return (plan?.outputs ?? []).filter(({ kind }) => kind === "rows").map(({ name }) => name);
}

function getLiveStatus({ submitted, plan, result, closed }: Records): Job["live"] {
  if (!isBroadcast(submitted) || closed) return null;
  const live = result?.live;
  const names = listRowsNames(plan);
  const hasVideo = plan && "renditions" in plan.input && plan.input.renditions > 0;
  const lag_s = Math.round(live?.rows?.lag_s ?? 0);
  return {
    is_playable: Boolean(hasVideo && live?.segments.length),
    has_ended: live ? hasEnded(live) : Boolean(result && result.state !== "processing"),
    notes: live?.notes ?? [],
    ...(names.length ? { rows: { names, lag_s } } : {}),
  };
}

function getState({ plan, result, closed }: Records): JobState {
  if (closed) return closed.state;
  // If the driver has finished, `publish` still has to close the job.
  if (result) return result.state === "processing" ? "processing" : "closing";
  return plan ? "queued" : "uploaded";
}

export function buildUploadMetadata(
  name: string,
  recipe: CatalogEntry,
  edits: Edits,
): Record<string, string> {
  const metadata = {
    [NAME_METADATA]: encodeFileName(name),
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
export function describeUpload(bucket: string, key: string, head: ObjectHead): Submitted {
  const { etag, bytes, metadata } = head;
  const recipe = metadata[RECIPE_METADATA] || DEFAULT_RECIPE;
  const edits = metadata[EDITS_METADATA] || undefined;
  return {
    job: computeUploadJobId(bucket, key, etag, { recipe, edits }),
    bucket,
    key,
    etag,
    size: bytes,
    // Unlike `decodeURIComponent`, this accepts a name that another S3 client has not encoded.
    file_name: unescape(metadata[NAME_METADATA] ?? "") || undefined,
    recipe,
    recipe_version: metadata[RECIPE_VERSION_METADATA] || undefined,
    edits,
    submitted_unix_ms: Date.now(),
  };
}
