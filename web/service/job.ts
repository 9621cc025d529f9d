// One job, computed from its records on S3. Pure functions: `job-index.ts` reads the records.

import { encodedName, fileName, jobId, ownerOf } from "./ids.ts";
import type { Job, JobState, Output, OutputKind } from "./schema.ts";

export interface Submitted {
  bucket: string;
  key: string;
  etag: string;
  size: number;
  recipe: string;
  submitted_unix_ms: number;
}

/** `result.json` or `closed.json`. Only the latter has the time. */
export interface Result {
  state: "processing" | "done" | "failed" | "cancelled";
  /** Why it makes no progress, failed or was cancelled. If it is done: a warning. */
  reason?: string | null;
  outputs?: (Omit<Output, "kind"> & { key: string })[];
  video?: { duration_s: number } | null;
  audio?: { duration_s: number } | null;
  closed_unix_ms?: number;
  progress?: unknown;
}

/** `web/shares/JOB.json`. Workers can write the results bucket, so it is in the cluster's. */
export interface Share {
  /** Part of the link. Anybody who has it can watch the video. */
  secret: string;
  expires_unix_ms: number;
  /** Of the job. A video that is deleted and uploaded again can get the same job id. */
  submitted_unix_ms: number;
}

export function isCurrent(share: Share, job: { submitted_unix_ms: number }): boolean {
  return share.expires_unix_ms > Date.now() && share.submitted_unix_ms === job.submitted_unix_ms;
}

export function isOver(job: Job): boolean {
  return job.state === "done" || job.state === "failed" || job.state === "cancelled";
}

/** What the page needs of `plan.json`, which can have megabytes. */
export interface Plan {
  segments: number;
  durationS: number | null;
  /** Names and kinds of all outputs, in the order of the recipe. */
  outputs: Record<string, OutputKind>;
  playable: string | null;
  contactSheet: { name: string; columns: number; rows: number } | null;
}

interface RawOutput {
  kind: string;
  name: string;
  columns?: number;
  rows?: number;
  seconds?: number | null;
}

interface RawPlan {
  video?: { duration_s: number } | null;
  segments?: unknown[];
  recipe?: { outputs?: RawOutput[] };
}

export function readPlan(raw: RawPlan): Plan {
  const outputs = raw.recipe?.outputs ?? [];
  const sheet = outputs.find((output) => output.kind === "contact_sheet");
  return {
    segments: raw.segments?.length ?? 0,
    durationS: raw.video?.duration_s ?? null,
    outputs: Object.fromEntries(outputs.map((output) => [output.name, kindOf(output)])),
    playable: outputs.find((output) => output.kind === "transcode")?.name ?? null,
    contactSheet: sheet
      ? { name: sheet.name, columns: sheet.columns ?? 1, rows: sheet.rows ?? 1 }
      : null,
  };
}

function kindOf({ kind, seconds }: RawOutput): OutputKind {
  return kind === "transcode" && seconds ? "excerpt" : (kind as OutputKind);
}

/** Everything known of one job. */
export interface Records {
  submitted: Submitted;
  /** Metadata of the uploaded object. */
  metadata: Record<string, string>;
  plan: Plan | undefined;
  result: Result | undefined;
  closed: Result | undefined;
  cancelRequested: boolean;
  share: Share | undefined;
  /** Keys below `work/JOB/out/`, without this prefix: SEGMENT/NAME. */
  segmentOutputs: string[];
}

export function jobOf(id: string, records: Records): Job {
  const { submitted, plan, closed } = records;
  const result = closed ?? records.result;
  const sheet = plan?.contactSheet;
  const duration = result?.video?.duration_s ?? plan?.durationS ?? result?.audio?.duration_s;
  const isClosed = closed !== undefined;
  const isDone = records.result?.state === "done";
  const { share } = records;
  return {
    job: id,
    owner: ownerOf(submitted.key),
    state: stateOf(records),
    file: fileName(submitted.key, records.metadata),
    bytes: submitted.size,
    recipe: submitted.recipe,
    submitted_unix_ms: submitted.submitted_unix_ms,
    closed_unix_ms: closed?.closed_unix_ms ?? null,
    duration_s: duration ?? null,
    segments: plan?.segments && !isClosed ? segmentsOf(plan, records.segmentOutputs, isDone) : null,
    segment_output: plan?.playable ?? null,
    progress: typeof result?.progress === "number" ? result.progress : null,
    cancel_requested: records.cancelRequested && !isClosed,
    reason: result?.reason ?? null,
    outputs: (result?.outputs ?? []).map(({ name, bytes, sha256, content_type }) => {
      return { name, kind: plan?.outputs[name] ?? null, bytes, sha256, content_type };
    }),
    share: share
      ? { path: `/watch/${id}/${share.secret}`, expires_unix_ms: share.expires_unix_ms }
      : null,
    // A shorter video may have fewer frames than the sheet has tiles.
    contact_sheet: sheet && duration && duration >= 1 ? sheet : null,
  };
}

function stateOf({ plan, result, closed }: Records): JobState {
  if (closed) return closed.state === "processing" ? "closing" : closed.state;
  // If the streaming job has finished, `publish` still has to close the job.
  if (result) return result.state === "processing" ? "processing" : "closing";
  return plan ? "queued" : "uploaded";
}

/** A segment is finished when it has every output of the recipe. */
export function segmentsOf(plan: Plan, listed: string[], allDone: boolean): string {
  // `publish` is deleting the segments, so `listed` is incomplete.
  if (allDone) return "1".repeat(plan.segments);
  const wanted = new Set(Object.keys(plan.outputs));
  const found = new Map<number, number>();
  for (const key of listed) {
    const match = /^(\d{5})\/(.+)$/.exec(key);
    if (match?.[1] && wanted.has(match[2] ?? ""))
      found.set(Number(match[1]), (found.get(Number(match[1])) ?? 0) + 1);
  }
  return Array.from({ length: plan.segments }, (_, index) =>
    found.get(index) === wanted.size ? "1" : "0",
  ).join("");
}

export const DEFAULT_RECIPE = "web";

export function recipeOf(metadata: Record<string, string>): string {
  return metadata["vp-recipe"] || DEFAULT_RECIPE;
}

export function uploadMetadata(name: string, recipe: string): Record<string, string> {
  return { "vp-name": encodedName(name), "vp-recipe": recipe };
}

/** The record that makes an upload visible as a job. Each uploading program writes it. */
export function submittedNow(
  bucket: string,
  key: string,
  etag: string,
  size: number,
  recipe: string,
): Submitted & { job: string } {
  return {
    job: jobId(bucket, key, etag, recipe),
    bucket,
    key,
    etag,
    size,
    recipe,
    submitted_unix_ms: Date.now(),
  };
}
