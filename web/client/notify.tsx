// The browser's own notification when a video is ready and the page is in the background.

import { effect, signal } from "@preact/signals";
import { isOver } from "./job.ts";
import { jobs } from "./events.ts";

/** Browsers allow notifications only on https and localhost. */
const isPossible = "Notification" in window && isSecureContext;
const permission = signal<NotificationPermission>(isPossible ? Notification.permission : "denied");

export function NotifyMe() {
  if (permission.value !== "default") return null;
  return (
    <button
      type="button"
      class="small"
      onClick={async () => (permission.value = await Notification.requestPermission())}
    >
      Notify me when a video is ready
    </button>
  );
}

/** Jobs that were open at the last update. */
let open = new Set<string>();

effect(() => {
  const all = [...jobs.value.values()];
  for (const job of all) {
    if (!open.has(job.job) || !isOver(job) || !document.hidden || permission.peek() !== "granted")
      continue;
    const text = { done: "is ready", failed: "could not be processed", cancelled: "was cancelled" }[
      job.state as "done" | "failed" | "cancelled"
    ];
    const notification = new Notification(`${job.file} ${text}`, {
      body: job.reason ?? "",
      tag: job.job,
    });
    notification.onclick = () => window.focus();
  }
  open = new Set(all.filter((job) => !isOver(job)).map((job) => job.job));
});
