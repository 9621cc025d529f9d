// Texts for screen readers: the progress of uploads and jobs in steps of 10%, and their end.

import { effect, signal } from "@preact/signals";
import { isOver, makesCaptions } from "./job.ts";
import { connection, finished, jobs } from "./events.ts";
import { uploads } from "./uploads.ts";
import type { Job } from "../service/schema.ts";

const spoken = signal("");
/**
 * Upload or job → its last text. Undefined while the page loads: existing jobs are not announced.
 */
let last: Map<string, string> | undefined;

function ofJob(job: Job): string {
  const reason = job.reason ? `. ${job.reason}` : "";
  if (isOver(job)) return `${job.file}: ${job.state}${reason}`;
  if (makesCaptions(job)) return `${job.file}: the video is ready${reason}`;
  if (reason && job.state === "processing") return `${job.file}: no progress${reason}`;
  const tenths = Math.floor(
    10 * (job.chunks ? finished(job) / job.chunks.length : (job.progress ?? 0)),
  );
  return tenths ? `${job.file}: ${10 * tenths}% processed` : "";
}

effect(() => {
  const now = new Map<string, string>();
  for (const { id, name, bytes, arrived } of uploads.value) {
    const tenths = Math.floor((10 * arrived) / bytes);
    now.set(id, tenths ? `${name}: ${10 * tenths}% uploaded` : "");
  }
  for (const job of jobs.value.values()) {
    // An older page of jobs is no news.
    if (!isOver(job) || last?.has(job.job)) now.set(job.job, ofJob(job));
  }
  const news = [...now]
    .filter(([id, text]) => text && last && last.get(id) !== text)
    .map(([, text]) => text);
  if (news.length) spoken.value = news.join(". ");
  if (connection.value !== "loading") last = now;
});

export function Announcements() {
  return (
    <p class="spoken" role="status">
      {spoken.value}
    </p>
  );
}
