// Jobs and cluster, updated by a stream of events. A hidden page closes the stream and polls,
// because a browser allows only six connections to one service over HTTP/1.1.

import { signal } from "@preact/signals";
import { call, Refused, signedOut } from "./api.ts";
import { isOver } from "./job.ts";
import type { Cluster, Job, Snapshot } from "../service/schema.ts";

const HIDDEN_MS = 15_000;
/** After this long without an event, the page reconnects. The service sends one every 10 s. */
const SILENCE_MS = 30_000;

export const jobs = signal<ReadonlyMap<string, Job>>(new Map());
/** Names the next page of older jobs. Null: there are none. */
export const earlier = signal<string | null>(null);
/** "loading" until the first state has arrived. */
export const connection = signal<"loading" | "live" | "lost">("loading");

/** Undefined until the service has reported it. A service without a cluster never does. */
export const cluster = signal<Cluster | undefined>(undefined);

/** The service's clock minus this computer's clock, which can be wrong. */
let clockOffsetMs = 0;
export const now = (): number => Date.now() + clockOffsetMs;

/** Finished segments over time, from which the page computes the time left. */
const pace = new Map<string, { at: number; done: number }[]>();

let stream: EventSource | undefined;
let timer: ReturnType<typeof setTimeout> | undefined;
let silence: ReturnType<typeof setTimeout> | undefined;

/** Takes the first page of jobs. */
function take(snapshot: Snapshot): void {
  clockOffsetMs = snapshot.now_unix_ms - Date.now();
  snapshot.jobs.forEach(measure);
  const fresh = new Map(snapshot.jobs.map((job) => [job.job, job]));
  // Older pages stay, unless so many jobs are new that there would be a gap.
  const last = snapshot.next ? snapshot.jobs.findLast(isOver) : undefined;
  const keptUntil = last && jobs.value.has(last.job) ? last.submitted_unix_ms : undefined;
  if (keptUntil === undefined) earlier.value = snapshot.next;
  for (const job of jobs.value.values()) {
    if (fresh.has(job.job)) continue;
    if (!isOver(job)) void reload(job.job);
    if (!isOver(job) || job.submitted_unix_ms <= (keptUntil ?? -1)) fresh.set(job.job, job);
  }
  jobs.value = fresh;
}

/** For a job that has ended, and is too old for the first page. */
async function reload(id: string): Promise<void> {
  await call<Job>("GET", `/api/jobs/${id}`).then(show, (error: unknown) => {
    if (error instanceof Refused && error.status === 404) drop(id);
  });
}

export async function loadEarlier(): Promise<void> {
  const page = await call<Snapshot>("GET", `/api/jobs?after=${earlier.value}`);
  jobs.value = new Map([...page.jobs.map((job) => [job.job, job] as const), ...jobs.value]);
  earlier.value = page.next;
}

export function drop(id: string): void {
  jobs.value = new Map([...jobs.value].filter(([other]) => other !== id));
}

export function show(job: Job): void {
  measure(job);
  jobs.value = new Map(jobs.value).set(job.job, job);
}

function measure(job: Job): void {
  if (job.chunks === null) {
    pace.delete(job.job);
    return;
  }
  const samples = pace.get(job.job) ?? [];
  const done = finished(job);
  if (samples.at(-1)?.done !== done) samples.push({ at: performance.now(), done });
  if (samples.length > 12) samples.shift();
  pace.set(job.job, samples);
}

export function finished(job: Job): number {
  return job.chunks?.replaceAll("0", "").length ?? 0;
}

/** Undefined while there is too little to compute it from. */
export function secondsLeft(job: Job): number | undefined {
  const samples = pace.get(job.job);
  const [first, last] = [samples?.[0], samples?.at(-1)];
  if (!first || !last || last.done - first.done < 2) return undefined;
  const eachMs = (last.at - first.at) / (last.done - first.done);
  return (
    Math.max(
      1,
      ((job.chunks?.length ?? 0) - last.done) * eachMs - (performance.now() - last.at),
    ) / 1000
  );
}

export function connect(): void {
  clearTimeout(timer);
  clearTimeout(silence);
  stream?.close();
  if (document.hidden) {
    stream = undefined;
    timer = setTimeout(async () => {
      await call<Snapshot>("GET", "/api/jobs").then(take, () => undefined);
      connect();
    }, HIDDEN_MS);
    return;
  }
  stream = new EventSource("/api/events");
  for (const event of ["state", "job", "cluster", "gone", "alive"])
    stream.addEventListener(event, expectMore);
  expectMore();
  stream.addEventListener("state", (event) => {
    take(JSON.parse(event.data));
    connection.value = "live";
  });
  stream.addEventListener("job", (event) => show(JSON.parse(event.data)));
  stream.addEventListener("cluster", (event) => {
    cluster.value = JSON.parse(event.data);
  });
  stream.addEventListener("gone", (event) => drop(JSON.parse(event.data)));
  stream.addEventListener("renew", connect);
  stream.onerror = lost;
}

function expectMore(): void {
  clearTimeout(silence);
  silence = setTimeout(lost, SILENCE_MS);
}

function lost(): void {
  clearTimeout(silence);
  connection.value = "lost";
  stream?.close();
  // Random, so that not all pages reconnect at the same moment.
  timer = setTimeout(reconnect, 200 + Math.random() * 1800);
}

/**
 * An event stream does not report why it failed. This call does: if the user is signed out, the
 * sign-in form opens.
 */
async function reconnect(): Promise<void> {
  await call("GET", "/api/recipes").catch(() => undefined);
  if (signedOut.value === undefined) return connect();
  const stop = signedOut.subscribe((reason) => reason === undefined && (stop(), connect()));
}

document.addEventListener("visibilitychange", () => connection.value !== "loading" && connect());
