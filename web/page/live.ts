// Jobs and cluster, updated by a stream of events. A hidden page closes the stream and polls,
// because a browser allows only six connections to one service over HTTP/1.1.

import { signal } from "@preact/signals";
import { call, signedOut } from "./api.ts";
import type { Cluster, Job, Snapshot } from "../service/schema.ts";

const HIDDEN_MS = 15_000;
/** After this long without an event, the page reconnects. The service sends one every 10 s. */
const SILENCE_MS = 30_000;

export const jobs = signal<ReadonlyMap<string, Job>>(new Map());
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

function take(snapshot: Snapshot): void {
  clockOffsetMs = snapshot.now_unix_ms - Date.now();
  snapshot.jobs.forEach(measure);
  jobs.value = new Map(snapshot.jobs.map((job) => [job.job, job]));
}

export function show(job: Job): void {
  measure(job);
  jobs.value = new Map(jobs.value).set(job.job, job);
}

function measure(job: Job): void {
  if (job.segments === null) {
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
  return job.segments?.replaceAll("0", "").length ?? 0;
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
      ((job.segments?.length ?? 0) - last.done) * eachMs - (performance.now() - last.at),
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
  stream.addEventListener("gone", (event) => {
    const rest = new Map(jobs.value);
    rest.delete(JSON.parse(event.data));
    jobs.value = rest;
  });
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
