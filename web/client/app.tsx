// The main view: status line, upload area and cards.

import { computed, signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { isFinished } from "../service/job-state.ts";
import type { Job, Recipe } from "../service/schema.ts";
import { MAX_UPLOAD_GB } from "../service/upload-limit.ts";
import { Announcements } from "./announcements.tsx";
import { callApi, signedOutReason } from "./api.ts";
import { ClusterHealth, ClusterPanel } from "./cluster.tsx";
import { checkTrim, editsError, EditsForm, takeEdits } from "./edits.tsx";
import {
  cluster,
  clusterDetails,
  connection,
  jobs,
  loadOlderJobs,
  nextPageCursor,
  serverNow,
} from "./events.ts";
import { checkFile, pickFiles, readDroppedFiles } from "./file-picker.ts";
import type { PickedFile } from "./file-picker.ts";
import { formatCount, formatDayHeading } from "./format.ts";
import { JobCard } from "./job-card.tsx";
import { isMenuOpen, Menu } from "./menu.tsx";
import { notices, runAction, showNotices } from "./notices.ts";
import { NotifyMe } from "./notify.tsx";
import { watchedJobs } from "./player.tsx";
import { SignIn, user } from "./session.tsx";
import { NewStreamButton, Streams } from "./streams.tsx";
import { UploadCard } from "./upload-card.tsx";
import { forgetUpload, startUploads, uploads } from "./uploads.ts";
import { waitForValue } from "./wait-for-value.ts";

const recipes = signal<Recipe[]>([]);
const selectedRecipe = signal("");
const search = signal("");

const openJobs = computed(() => [...jobs.value.values()].filter((job) => !isFinished(job)));
/** A card stays in its place while its video is watched, so that the player continues. */
const isPinned = (job: Job) => !isFinished(job) || watchedJobs.value.has(job.job);
const pinnedJobs = computed(() =>
  [...jobs.value.values()]
    .filter(isPinned)
    .sort((a, b) => a.submitted_unix_ms - b.submitted_unix_ms),
);
const finishedJobs = computed(() =>
  [...jobs.value.values()]
    .filter((job) => !isPinned(job))
    .sort((a, b) => getEndTime(b) - getEndTime(a)),
);
const matchingJobs = computed(() => {
  const words = search.value.toLowerCase().split(/\s+/);
  return finishedJobs.value.filter((job) =>
    words.every((word) => job.file.toLowerCase().includes(word)),
  );
});

function getEndTime(job: Job): number {
  return job.closed_unix_ms ?? job.submitted_unix_ms;
}

async function addFiles(picked: PickedFile[]): Promise<void> {
  if (picked.length && editsError.value) {
    return showNotices(`Nothing was uploaded, because an edit is wrong. ${editsError.value}`);
  }
  const problems = await Promise.all(picked.map(({ file }) => checkFile(file) ?? checkTrim(file)));
  const accepted = picked.filter((_, index) => !problems[index]);
  showNotices(...problems.flatMap((sentence) => sentence ?? []));
  // Files can be dropped before the service has sent the recipes.
  if (accepted.length) {
    await startUploads(accepted, await waitForValue(selectedRecipe), await takeEdits());
  }
}

export const chooseVideos = (): Promise<void> => runAction(async () => addFiles(await pickFiles()));

export async function loadRecipes(): Promise<void> {
  recipes.value = await callApi<Recipe[]>("GET", "/api/recipes");
  const lastUsed = localStorage.getItem("recipe");
  selectedRecipe.value =
    recipes.value.find((available) => available.name === lastUsed)?.name ??
    recipes.value[0]?.name ??
    "";
}

export function App() {
  // Removes uploads that have become jobs, because each job has its own card.
  useEffect(() => {
    for (const { id, job } of uploads.value) if (job && jobs.value.has(job)) forgetUpload(id);
  });

  useEffect(updateTitle);
  if (signedOutReason.value !== undefined) return <SignIn />;
  const isEmpty = connection.value !== "loading" && !jobs.value.size && !uploads.value.length;

  return (
    <>
      <Header />
      <div class={clusterDetails.value ? "page wide" : "page"}>
        <main>
          <DropZone isLarge={isEmpty} />
          <EditsForm />
          <Notices />
          <InProgress />
          <Streams recipes={recipes.value} />
          {isEmpty && <Welcome />}
          <FinishedJobs />
        </main>
        {clusterDetails.value && <ClusterPanel cluster={clusterDetails.value} />}
      </div>
      <Announcements />
      <Menu upload={chooseVideos} />
    </>
  );
}

function Header() {
  const active = uploads.value.length + openJobs.value.length;
  const text = {
    loading: <span>Connecting</span>,
    lost: (
      <>
        <b class="warn">Connection lost.</b> <span>Reconnecting. Nothing is lost</span>
      </>
    ),
    live: cluster.value ? (
      <ClusterHealth cluster={cluster.value} />
    ) : (
      <>
        <b>{active ? `${formatCount(active, "video")} in progress.` : "Ready."}</b>{" "}
        <span>{active ? "You can close this page at any time" : "Nothing in progress"}</span>
      </>
    ),
  };

  return (
    <header class={clusterDetails.value ? "wide" : ""}>
      <h1>vp</h1>
      <p role="status">{text[connection.value]}</p>
      {user.value && (
        <button type="button" onClick={() => (isMenuOpen.value = true)} aria-haspopup="dialog">
          {user.value}
        </button>
      )}
    </header>
  );
}

/** Uploads files that are dropped anywhere. The signal is true while some are being dragged. */
function useFileDrop() {
  const isDragging = useRef(signal(false)).current;
  useEffect(() => {
    const listeners = new AbortController();
    let leaveTimer: ReturnType<typeof setTimeout>;
    const hasFiles = (event: DragEvent) => event.dataTransfer?.types.includes("Files");

    const onDragOver = (event: DragEvent) => {
      if (!hasFiles(event)) return;
      event.preventDefault();
      isDragging.value = true;
      clearTimeout(leaveTimer);
      // The event repeats while the files are above the window. No other event reliably reports
      // that they left.
      leaveTimer = setTimeout(() => (isDragging.value = false), 200);
    };

    const onDrop = (event: DragEvent) => {
      if (!event.dataTransfer || !hasFiles(event)) return;
      event.preventDefault();
      isDragging.value = false;
      const files = readDroppedFiles(event.dataTransfer);
      void runAction(async () => {
        const picked = await files;
        if (picked.length) {
          await addFiles(picked);
        } else {
          showNotices(
            "No videos were found in what you dropped. " +
              "If it was a folder, open it and choose the videos in it.",
          );
        }
      });
    };

    addEventListener("dragover", onDragOver, { signal: listeners.signal });
    addEventListener("drop", onDrop, { signal: listeners.signal });
    return () => listeners.abort();
  }, []);
  return isDragging;
}

function DropZone({ isLarge }: { isLarge: boolean }) {
  const isDragging = useFileDrop();
  return (
    <section
      class={`drop ${isDragging.value ? "dragging" : ""} ${isLarge ? "large" : ""}`}
      aria-label="Upload"
    >
      <div>
        <b>{isDragging.value ? "Drop to upload" : "Drop videos anywhere"}</b>
        <small>
          Up to {MAX_UPLOAD_GB} GB per file. If you close this page, uploads resume when you come
          back.
        </small>
      </div>
      <select
        aria-label="Recipe"
        value={selectedRecipe.value}
        onChange={(event) => {
          selectedRecipe.value = event.currentTarget.value;
          localStorage.setItem("recipe", selectedRecipe.value);
        }}
      >
        {recipes.value.map(({ name, summary }) => (
          <option key={name} value={name}>
            {summary[0]?.toUpperCase() + summary.slice(1)}
          </option>
        ))}
      </select>
      <button type="button" class="primary" onClick={chooseVideos}>
        Choose videos
      </button>
      <NewStreamButton />
    </section>
  );
}

function Notices() {
  return (
    <div role="alert" class="notices">
      {notices.value.length > 0 && (
        <div class="notice">
          <ul>
            {notices.value.map((sentence) => (
              <li key={sentence}>{sentence}</li>
            ))}
          </ul>
          <button type="button" onClick={() => showNotices()}>
            Dismiss
          </button>
        </div>
      )}
    </div>
  );
}

function Welcome() {
  return (
    <section class="welcome">
      <h2>How it works</h2>
      <ol>
        <li>
          <b>Upload</b> If the network fails or you close the page, it continues later.
        </li>
        <li>
          <b>Processing</b> Many computers share the work. You can watch while they work.
        </li>
        <li>
          <b>Result</b> Play it here, or download it.
        </li>
      </ol>
    </section>
  );
}

function InProgress() {
  if (!uploads.value.length && !pinnedJobs.value.length) return null;
  const isBusy = uploads.value.length + openJobs.value.length > 0;
  return (
    <section aria-labelledby="in-progress">
      <div class="heading">
        <h2 id="in-progress">{isBusy ? "In progress" : "Just finished"}</h2>
        {isBusy && <NotifyMe />}
      </div>
      {pinnedJobs.value.map((job) => (
        <JobCard key={job.job} job={job} />
      ))}
      {uploads.value.map((upload) => (
        <UploadCard key={upload.id} upload={upload} />
      ))}
    </section>
  );
}

function FinishedJobs() {
  const list = matchingJobs.value;
  const days = Map.groupBy(list, (job) => formatDayHeading(getEndTime(job), serverNow()));
  return (
    <>
      {finishedJobs.value.length > 5 && (
        <input
          type="search"
          placeholder="Search finished videos"
          aria-label="Search finished videos"
          value={search.value}
          onInput={(event) => (search.value = event.currentTarget.value)}
        />
      )}
      {search.value && !list.length && (
        <p class="none">
          No finished video {nextPageCursor.value && "on this page "}has "{search.value}" in its
          name.
        </p>
      )}
      {[...days].map(([name, group]) => (
        <section key={name} aria-label={name}>
          <h2>{name}</h2>
          {group.map((job) => (
            <JobCard key={job.job} job={job} />
          ))}
        </section>
      ))}
      {nextPageCursor.value && (
        <button type="button" class="more" onClick={() => runAction(loadOlderJobs)}>
          Show earlier videos
        </button>
      )}
    </>
  );
}

/** Shows the progress in the title, where it is visible while the tab is in the background. */
function updateTitle(): void {
  const sending = uploads.value.filter(({ state }) => state !== "failed");
  const bytes = sending.reduce((sum, upload) => sum + upload.bytes, 0);
  const uploadedBytes = sending.reduce((sum, upload) => sum + upload.uploadedBytes, 0);
  const processing = openJobs.value.length;

  if (sending.length) {
    document.title = `${Math.floor((100 * uploadedBytes) / bytes)}% uploaded – vp`;
  } else if (processing) {
    document.title = `${formatCount(processing, "video")} in progress – vp`;
  } else {
    document.title = "vp";
  }
}
