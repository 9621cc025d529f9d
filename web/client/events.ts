// The state of jobs and cluster, kept current by server-sent events. A hidden tab closes its stream
// and polls instead, because browsers allow only six HTTP/1.1 connections to one origin.

import { computed, signal } from "@preact/signals";
import { isFinished } from "../service/job-state.ts";
import type { Cluster, Health, Job, JobPage } from "../service/schema.ts";
import { ApiError, callApi, signedOutReason } from "./api.ts";

const HIDDEN_POLL_MS = 15_000;
/** The service sends an event every 10 s, so this much silence means that the stream is dead. */
const SILENCE_TIMEOUT_MS = 30_000;

const MAX_PROGRESS_SAMPLES = 12;

export const jobs = signal<ReadonlyMap<string, Job>>(new Map());
/** It is null if there are no older jobs. */
export const nextPageCursor = signal<string | null>(null);
/** It is "loading" until the first page of jobs has arrived. */
export const connection = signal<"loading" | "live" | "lost">("loading");

/** It stays undefined if the service runs without a cluster. Most users get only `Health`. */
export const cluster = signal<Cluster | Health | undefined>(undefined);

/** It is undefined unless the user is an administrator. */
export const clusterDetails = computed(() =>
  cluster.value && "zones" in cluster.value ? cluster.value : undefined,
);

/** The service's clock minus this computer's clock, which can be wrong. */
let clockOffsetMs = 0;
export const serverNow = (): number => Date.now() + clockOffsetMs;

/** For each job, how many chunks were done at which time. The estimate of time left uses this. */
const progressSamples = new Map<string, { at: number; done: number }[]>();

let stream: EventSource | undefined;
let reconnectTimer: ReturnType<typeof setTimeout> | undefined;
let silenceTimer: ReturnType<typeof setTimeout> | undefined;

function applyFirstPage(page: JobPage): void {
  clockOffsetMs = page.now_unix_ms - Date.now();
  page.jobs.forEach(recordProgress);
  const merged = new Map(page.jobs.map((job) => [job.job, job]));

  // Older pages stay, unless so many jobs are new that there would be a gap.
  const oldestFinished = page.next ? page.jobs.findLast(isFinished) : undefined;
  const keptUntil =
    oldestFinished && jobs.value.has(oldestFinished.job)
      ? oldestFinished.submitted_unix_ms
      : undefined;
  if (keptUntil === undefined) nextPageCursor.value = page.next;

  for (const job of jobs.value.values()) {
    if (merged.has(job.job)) continue;
    if (!isFinished(job)) void reloadJob(job.job);
    if (!isFinished(job) || job.submitted_unix_ms <= (keptUntil ?? -1)) merged.set(job.job, job);
  }
  jobs.value = merged;
}

/** Fetches a job that has left the first page, because it has finished or was deleted. */
async function reloadJob(id: string): Promise<void> {
  await callApi<Job>("GET", `/api/jobs/${id}`).then(updateJob, (error: unknown) => {
    if (error instanceof ApiError && error.status === 404) removeJob(id);
  });
}

export async function loadOlderJobs(): Promise<void> {
  const page = await callApi<JobPage>("GET", `/api/jobs?after=${nextPageCursor.value}`);
  jobs.value = new Map([...page.jobs.map((job) => [job.job, job] as const), ...jobs.value]);
  nextPageCursor.value = page.next;
}

export function removeJob(id: string): void {
  jobs.value = new Map([...jobs.value].filter(([other]) => other !== id));
}

export function updateJob(job: Job): void {
  recordProgress(job);
  jobs.value = new Map(jobs.value).set(job.job, job);
}

function recordProgress(job: Job): void {
  if (job.chunks === null) {
    progressSamples.delete(job.job);
    return;
  }
  const samples = progressSamples.get(job.job) ?? [];
  const done = countDoneChunks(job);
  if (samples.at(-1)?.done !== done) samples.push({ at: performance.now(), done });
  if (samples.length > MAX_PROGRESS_SAMPLES) samples.shift();
  progressSamples.set(job.job, samples);
}

export function countDoneChunks(job: Job): number {
  return job.chunks?.replaceAll("0", "").length ?? 0;
}

/** Returns undefined until enough chunks are done for an estimate. */
export function estimateSecondsLeft(job: Job): number | undefined {
  const samples = progressSamples.get(job.job);
  const first = samples?.[0];
  const last = samples?.at(-1);
  if (!first || !last || last.done - first.done < 2) return undefined;

  const msPerChunk = (last.at - first.at) / (last.done - first.done);
  const chunksLeft = (job.chunks?.length ?? 0) - last.done;
  const sinceLastChunkMs = performance.now() - last.at;
  return Math.max(1, chunksLeft * msPerChunk - sinceLastChunkMs) / 1000;
}

export function connect(): void {
  clearTimeout(reconnectTimer);
  clearTimeout(silenceTimer);
  stream?.close();
  if (document.hidden) {
    stream = undefined;
    reconnectTimer = setTimeout(async () => {
      await callApi<JobPage>("GET", "/api/jobs").then(applyFirstPage, () => undefined);
      connect();
    }, HIDDEN_POLL_MS);
    return;
  }

  stream = new EventSource("/api/events");
  for (const event of ["state", "job", "cluster", "gone", "alive"]) {
    stream.addEventListener(event, restartSilenceTimer);
  }

  restartSilenceTimer();
  stream.addEventListener("state", (event) => {
    applyFirstPage(JSON.parse(event.data));
    connection.value = "live";
  });
  stream.addEventListener("job", (event) => updateJob(JSON.parse(event.data)));
  stream.addEventListener("cluster", (event) => {
    cluster.value = JSON.parse(event.data);
  });
  stream.addEventListener("gone", (event) => removeJob(JSON.parse(event.data)));
  stream.addEventListener("renew", connect);
  stream.onerror = handleDisconnect;
}

function restartSilenceTimer(): void {
  clearTimeout(silenceTimer);
  silenceTimer = setTimeout(handleDisconnect, SILENCE_TIMEOUT_MS);
}

function handleDisconnect(): void {
  clearTimeout(silenceTimer);
  connection.value = "lost";
  stream?.close();
  // The delay is random, so that not all browsers reconnect at the same moment.
  reconnectTimer = setTimeout(reconnect, 200 + Math.random() * 1800);
}

/**
 * An `EventSource` does not say why it failed, so this makes an ordinary request first. If the user
 * is signed out, that opens the sign-in form.
 */
async function reconnect(): Promise<void> {
  await callApi("GET", "/api/recipes").catch(() => undefined);
  if (signedOutReason.value === undefined) return connect();

  const unsubscribe = signedOutReason.subscribe((reason) => {
    if (reason !== undefined) return;
    unsubscribe();
    connect();
  });
}

document.addEventListener("visibilitychange", () => {
  if (connection.value !== "loading") connect();
});
