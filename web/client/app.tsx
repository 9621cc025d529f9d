// The whole page: status line, upload area, cards.

import { computed, signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { MAX_UPLOAD_GB } from "../service/upload-limit.ts";
import { Announcements } from "./announcements.tsx";
import { call, signedOut } from "./api.ts";
import { EditsForm, objectionToTrim, takeEdits, wrongEdit } from "./edits.tsx";
import { choose, dropped, objection } from "./file-picker.ts";
import type { Picked } from "./file-picker.ts";
import { filled } from "./wait-for-value.ts";
import { isOver } from "./job.ts";
import { ClusterHealth, ClusterPicture } from "./cluster.tsx";
import { JobCard } from "./job-card.tsx";
import { isMenuOpen, Menu } from "./menu.tsx";
import { cluster, connection, earlier, jobs, loadEarlier, now } from "./events.ts";
import { attempt, notices, tell } from "./notices.ts";
import { NotifyMe } from "./notify.tsx";
import { watched } from "./player.tsx";
import { SignIn, user } from "./session.tsx";
import { NewStreamButton, Streams } from "./streams.tsx";
import { count, day } from "./format.ts";
import { UploadCard } from "./upload-card.tsx";
import { forget, upload, uploads } from "./uploads.ts";
import type { Job, Recipe } from "../service/schema.ts";

const recipes = signal<Recipe[]>([]);
const recipe = signal("");
const search = signal("");

const openJobs = computed(() => [...jobs.value.values()].filter((job) => !isOver(job)));
/** A card stays in its place while its video is watched, so that the player continues. */
const isAbove = (job: Job) => !isOver(job) || watched.value.has(job.job);
const jobsAbove = computed(() =>
  [...jobs.value.values()]
    .filter(isAbove)
    .sort((a, b) => a.submitted_unix_ms - b.submitted_unix_ms),
);
const overJobs = computed(() =>
  [...jobs.value.values()].filter((job) => !isAbove(job)).sort((a, b) => endOf(b) - endOf(a)),
);
const found = computed(() => {
  const words = search.value.toLowerCase().split(/\s+/);
  return overJobs.value.filter((job) =>
    words.every((word) => job.file.toLowerCase().includes(word)),
  );
});

function endOf(job: Job): number {
  return job.closed_unix_ms ?? job.submitted_unix_ms;
}

async function add(picked: Picked[]): Promise<void> {
  if (picked.length && wrongEdit.value)
    return tell(`Nothing was uploaded, because an edit is wrong. ${wrongEdit.value}`);
  const objections = await Promise.all(
    picked.map(({ file }) => objection(file) ?? objectionToTrim(file)),
  );
  const good = picked.filter((_, at) => !objections[at]);
  tell(...objections.flatMap((sentence) => sentence ?? []));
  // Files can be dropped before the service has sent the recipes.
  if (good.length) await upload(good, await filled(recipe), await takeEdits());
}

export const chooseVideos = (): Promise<void> => attempt(async () => add(await choose()));

export async function loadRecipes(): Promise<void> {
  recipes.value = await call<Recipe[]>("GET", "/api/recipes");
  const last = localStorage.getItem("recipe");
  recipe.value =
    recipes.value.find((one) => one.name === last)?.name ?? recipes.value[0]?.name ?? "";
}

export function App() {
  // Removes uploads that have become jobs, because each job has its own card.
  useEffect(() => {
    for (const { id, job } of uploads.value) if (job && jobs.value.has(job)) forget(id);
  });
  useEffect(showInTitle);
  if (signedOut.value !== undefined) return <SignIn />;
  const isEmpty = connection.value !== "loading" && !jobs.value.size && !uploads.value.length;
  return (
    <>
      <Header />
      <div class={cluster.value ? "page wide" : "page"}>
        <main>
          <Drop isFirst={isEmpty} />
          <EditsForm />
          <Notices />
          <InProgress />
          <Streams />
          {isEmpty && <Welcome />}
          <Finished />
        </main>
        {cluster.value && <ClusterPicture cluster={cluster.value} />}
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
        <b>{active ? `${count(active, "video")} in progress.` : "Ready."}</b>{" "}
        <span>{active ? "You can close this page at any time" : "Nothing in progress"}</span>
      </>
    ),
  };
  return (
    <header class={cluster.value ? "wide" : ""}>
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

function Drop({ isFirst }: { isFirst: boolean }) {
  const isOver = useRef(signal(false)).current;
  useEffect(() => {
    const end = new AbortController();
    let leaving: ReturnType<typeof setTimeout>;
    const hasFiles = (event: DragEvent) => event.dataTransfer?.types.includes("Files");
    const over = (event: DragEvent) => {
      if (!hasFiles(event)) return;
      event.preventDefault();
      isOver.value = true;
      clearTimeout(leaving);
      // The event repeats while the files are above the window. No other event reliably reports
      // that they left.
      leaving = setTimeout(() => (isOver.value = false), 200);
    };
    const drop = (event: DragEvent) => {
      if (!event.dataTransfer || !hasFiles(event)) return;
      event.preventDefault();
      isOver.value = false;
      const files = dropped(event.dataTransfer);
      void attempt(async () => {
        const picked = await files;
        if (picked.length) await add(picked);
        else
          tell(
            "No videos were found in what you dropped. " +
              "If it was a directory, open it and choose the videos in it.",
          );
      });
    };
    addEventListener("dragover", over, { signal: end.signal });
    addEventListener("drop", drop, { signal: end.signal });
    return () => end.abort();
  }, []);
  return (
    <section
      class={`drop ${isOver.value ? "over" : ""} ${isFirst ? "large" : ""}`}
      aria-label="Upload"
    >
      <div>
        <b>{isOver.value ? "Drop to upload" : "Drop videos anywhere"}</b>
        <small>
          Up to {MAX_UPLOAD_GB} GB per file. If you close this page, uploads resume when you come
          back.
        </small>
      </div>
      <select
        aria-label="Recipe"
        value={recipe.value}
        onChange={(event) => {
          recipe.value = event.currentTarget.value;
          localStorage.setItem("recipe", recipe.value);
        }}
      >
        {recipes.value.map(({ name, summary }) => (
          <option key={name} value={name}>
            {summary[0]?.toUpperCase() + summary.slice(1)}
          </option>
        ))}
      </select>
      <button type="button" class="first" onClick={chooseVideos}>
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
          <button type="button" onClick={() => tell()}>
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
  if (!uploads.value.length && !jobsAbove.value.length) return null;
  const isBusy = uploads.value.length + openJobs.value.length > 0;
  return (
    <section aria-labelledby="in-progress">
      <div class="heading">
        <h2 id="in-progress">{isBusy ? "In progress" : "Just finished"}</h2>
        {isBusy && <NotifyMe />}
      </div>
      {jobsAbove.value.map((job) => (
        <JobCard key={job.job} job={job} />
      ))}
      {uploads.value.map((one) => (
        <UploadCard key={one.id} upload={one} />
      ))}
    </section>
  );
}

function Finished() {
  const list = found.value;
  const days = Map.groupBy(list, (job) => day(endOf(job), now()));
  return (
    <>
      {overJobs.value.length > 5 && (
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
          No finished video {earlier.value && "on this page "}has "{search.value}" in its name.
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
      {earlier.value && (
        <button type="button" class="more" onClick={() => attempt(loadEarlier)}>
          Show earlier videos
        </button>
      )}
    </>
  );
}

/** A page in the background shows its progress in the title. */
function showInTitle(): void {
  const sending = uploads.value.filter(({ state }) => state !== "failed");
  const bytes = sending.reduce((sum, one) => sum + one.bytes, 0);
  const arrived = sending.reduce((sum, one) => sum + one.arrived, 0);
  const processing = openJobs.value.length;
  document.title = sending.length
    ? `${Math.floor((100 * arrived) / bytes)}% uploaded – vp`
    : processing
      ? `${count(processing, "video")} in progress – vp`
      : "vp";
}
