// Shares a finished video: a link for everybody, until it expires or the owner stops sharing.

import type { Job } from "../service/schema.ts";
import { callApi } from "./api.ts";
import { updateJob } from "./events.ts";
import { formatDate } from "./format.ts";
import { copyText, runAction, showNotices } from "./notices.ts";

const SHARE_DAYS = 30;

async function copyLink(path: string): Promise<void> {
  await copyText(new URL(path, location.href).href);
  showNotices("The link is in the clipboard. Anybody who has it can watch the video.");
}

async function share(job: Job): Promise<void> {
  const shared = await callApi<Job>("POST", `/api/jobs/${job.job}/share`, { days: SHARE_DAYS });
  // The stream of events may come from another instance of the service, which learns it later.
  updateJob(shared);
  if (shared.share) await copyLink(shared.share.path);
}

async function stopSharing(job: Job): Promise<void> {
  updateJob(await callApi<Job>("DELETE", `/api/jobs/${job.job}/share`));
}

export function ShareButton({ job }: { job: Job }) {
  const { share: shared } = job;
  return (
    <button
      type="button"
      onClick={() => runAction(() => (shared ? copyLink(shared.path) : share(job)))}
      aria-label={`Copy link to ${job.file}`}
    >
      Copy link
    </button>
  );
}

export function ShareNote({ job }: { job: Job }) {
  if (!job.share) return null;
  return (
    <p class="note">
      Anybody with the link can watch this video until {formatDate(job.share.expires_unix_ms)}.{" "}
      <button
        type="button"
        class="small"
        onClick={() => runAction(() => stopSharing(job))}
        aria-label={`Stop sharing ${job.file}`}
      >
        Stop sharing
      </button>
    </p>
  );
}
