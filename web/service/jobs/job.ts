// Builds the API's view of a job from its records, which `job-index.ts` reads from S3.

import { unescape } from "node:querystring";
import { z } from "zod";
import { summarizeShare } from "../access/shares.ts";
import { isPlayable } from "../live/playlists.ts";
import type { Window } from "../live/window.ts";
import { Edits } from "../model/schema.ts";
import type { Job, JobState, Metadata, NewUpload } from "../model/schema.ts";
import { computeUploadJobId, encodeFileName, encodeMetadata, isJobId } from "../storage/ids.ts";
import type { JobSettings } from "../storage/ids.ts";
import {
  formatUrl,
  getInputOwner,
  getJobName,
  isBroadcast,
  isFromStream,
  isImport,
  isUpload,
} from "../storage/input.ts";
import {
  CALLER_METADATA,
  DEFAULT_RECIPE,
  MAX_METADATA_BYTES,
  RETRYABLE_CODES,
  EDITS_METADATA,
  MEDIA_OF_METADATA,
  NAME_METADATA,
  RECIPE_METADATA,
  RECIPE_VERSION_METADATA,
  SUBTITLES_METADATA,
} from "../storage/records.ts";
import type {
  CatalogEntry,
  Closed,
  JobResult,
  Plan,
  Share,
  Submitted,
} from "../storage/records.ts";
import type { ObjectHead } from "../storage/s3.ts";

/** S3 accepts so many bytes in the keys and values of an object's metadata. */
const MAX_S3_METADATA_BYTES = 2000;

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
  /** Only a broadcast has this, from its plan until it is closed. */
  window?: Window | undefined;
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
  const destination = isImport(submitted) ? submitted.destination : undefined;
  const failureCode = result?.state === "failed" ? (result.reason_code ?? "bug") : undefined;
  const archived = [result?.archive?.video, result?.archive?.rows].find((end) => end?.part);

  return {
    job: id,
    owner: getInputOwner(submitted),
    state: getState(records),
    file: getJobName(submitted),
    bytes: getInputBytes(submitted),
    recipe: submitted.recipe,
    edits: parseEdits(submitted),
    metadata: submitted.metadata ?? {},
    destination: destination ? formatUrl(destination) : null,
    submitted_unix_ms: submitted.submitted_unix_ms,
    closed_unix_ms: closed?.closed_unix_ms ?? null,
    duration_s: duration ?? null,
    cpu_s: result?.cpu_s ?? null,
    chunks: running?.chunks || null,
    unchunked_reason: maskInstances(result?.unchunked_reason ?? "") || null,
    progress: running?.progress ?? null,
    playable_s: running?.playable_s || null,
    live: getLiveStatus(records),
    is_audio_only: Boolean(result?.audio && !result.video),
    is_broadcast: isBroadcast(submitted),
    stream: isFromStream(submitted) ? submitted.stream : null,
    archive: archived ? { end_unix_ms: archived.unix_ms, rows: listRowsNames(plan) } : null,
    // The worker is left out, because only administrators may see instances.
    failed_attempts: (result?.failed_attempts ?? []).map(({ task, attempt, reason }) => ({
      task,
      attempt,
      reason: maskInstances(reason),
    })),
    cancel_requested: records.cancelRequested && !closed,
    reason: [maskInstances(result?.reason ?? ""), ...damage].join(" ").trim() || null,
    reason_code: failureCode ?? running?.reason_code ?? null,
    is_retryable: failureCode ? RETRYABLE_CODES.includes(failureCode) : null,
    warnings: (result?.warnings ?? []).map(({ code, message }) => ({
      code,
      message: maskInstances(message),
    })),
    outputs: (result?.outputs ?? []).map((output) => {
      const { name, bytes, sha256, part_bytes = null, content_type, language = null } = output;
      const kind = plannedOutputs.find((planned) => planned.name === name)?.kind ?? null;
      return { name, kind, bytes, sha256, part_bytes, content_type, language };
    }),
    share: summarizeShare(id, share),
    contact_sheet:
      sheet && duration
        ? { name: sheet.name, columns: sheet.columns ?? 1, rows: sheet.rows ?? 1 }
        : null,
  };
}

function getInputBytes(submitted: Submitted): number | null {
  if (isImport(submitted)) return submitted.source.size;
  return isUpload(submitted) ? submitted.size : null;
}

function listRowsNames(plan: Plan | undefined): string[] {
  return (plan?.outputs ?? []).filter(({ kind }) => kind === "rows").map(({ name }) => name);
}

function getLiveStatus({ submitted, plan, result, closed, window }: Records): Job["live"] {
  if (!isBroadcast(submitted) || closed) return null;
  // The newest segment is known even while no driver runs.
  const newest = window?.entries.findLast(({ stored }) => stored)?.stored;
  const rows = window?.progress?.rows;
  const arrivedS = newest ? newest.start_s + newest.duration_s : 0;
  const lag_s = Math.round(Math.max(rows?.lag_s ?? 0, arrivedS - (rows?.end_s ?? 0)));
  const names = listRowsNames(plan);
  return {
    is_playable: window !== undefined && isPlayable(window),
    has_ended: window?.hasEnded ?? Boolean(result && result.state !== "processing"),
    notes: [...new Set([...(window?.progress?.notes ?? []), ...(newest?.notes ?? [])])],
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
  {
    name,
    edits = {},
    subtitles,
    metadata = {},
  }: Pick<NewUpload, "name" | "edits" | "subtitles" | "metadata">,
  recipe: CatalogEntry,
): Record<string, string> {
  const entries: Record<string, string> = {};
  if (Object.keys(metadata).length) entries[CALLER_METADATA] = encodeMetadata(metadata);
  const settings = {
    recipe: recipe.name,
    recipe_version: recipe.version,
    edits: encodeEdits(edits),
    subtitles,
  };
  return applySettings(entries, name, settings);
}

/** Returns the edits as a job's record has them. */
export function encodeEdits(edits: Edits): string | undefined {
  return Object.keys(edits).length ? JSON.stringify(edits) : undefined;
}

export type Settings = Pick<
  Submitted,
  "recipe" | "recipe_version" | "edits" | "subtitles" | "media_of"
>;

/** Returns the metadata of an upload with this file name and these settings instead of its own. */
export function applySettings(
  metadata: Record<string, string>,
  name: string,
  settings: Settings,
): Record<string, string> {
  const entries = { ...metadata };
  for (const [key, value] of [
    [NAME_METADATA, undefined],
    [RECIPE_METADATA, settings.recipe],
    [RECIPE_VERSION_METADATA, settings.recipe_version],
    [EDITS_METADATA, settings.edits],
    [SUBTITLES_METADATA, settings.subtitles],
    [MEDIA_OF_METADATA, settings.media_of],
  ] as const) {
    if (value) entries[key] = value;
    else delete entries[key];
  }

  const usedBytes = [NAME_METADATA, ...Object.entries(entries).flat()].join("").length;
  return { ...entries, [NAME_METADATA]: shortenFileName(name, MAX_S3_METADATA_BYTES - usedBytes) };
}

/** Returns the encoded name. One that is too long keeps its end, because of the extension. */
function shortenFileName(name: string, maxBytes: number): string {
  let characters = [...name];
  while (characters.length && encodeFileName(characters.join("")).length > maxBytes) {
    characters = characters.slice(Math.ceil(characters.length / 10));
  }
  return encodeFileName(characters.join(""));
}

/** Any S3 client can have written it, and a label is no reason to refuse a video. */
function parseMetadata(json = ""): Metadata | undefined {
  if (json.length > MAX_METADATA_BYTES) return undefined;
  try {
    return z.record(z.string(), z.string()).parse(JSON.parse(json));
  } catch {
    return undefined;
  }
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
export function describeUpload(
  bucket: string,
  key: string,
  head: Omit<ObjectHead, "modifiedUnixMs">,
): Submitted {
  const { etag, bytes, metadata } = head;
  const recipe = metadata[RECIPE_METADATA] || DEFAULT_RECIPE;
  const edits = metadata[EDITS_METADATA] || undefined;
  const mediaOf = metadata[MEDIA_OF_METADATA] ?? "";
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
    subtitles: metadata[SUBTITLES_METADATA] || undefined,
    media_of: isJobId(mediaOf) ? mediaOf : undefined,
    metadata: parseMetadata(metadata[CALLER_METADATA]),
    submitted_unix_ms: Date.now(),
  };
}
