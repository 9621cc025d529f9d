// The queue of uploads. They survive a reload, because IndexedDB has their list and S3 their parts.

import { signal } from "@preact/signals";
import type {
  Edits,
  JobReference,
  StoredSubtitles,
  Upload,
  UploadedParts,
} from "../../service/model/schema.ts";
import { ApiError, callApi } from "../api/api.ts";
import { retry } from "../api/retry.ts";
import { user } from "../api/session.ts";
import { waitForValue } from "../api/wait-for-value.ts";
import { preloadPlayer } from "../player/media.ts";
import { FileGoneError, sendParts } from "./multipart.ts";
import { savedUploads } from "./saved-uploads.ts";
import type { SavedUpload } from "./saved-uploads.ts";
import type { PickedVideo } from "./subtitles.ts";

/** Further files wait, so that the first ones arrive and can be transcoded early. */
const MAX_ACTIVE_UPLOADS = 2;
/** The speed is the average over this time. */
const SPEED_WINDOW_MS = 8000;
const PROGRESS_INTERVAL_MS = 200;
/** Completing an upload can take long, because S3 may copy all parts before it responds. */
const COMPLETE_TIMEOUT_MS = 600_000;

export type UploadState =
  | "queued"
  | "sending"
  | "offline"
  | "paused"
  /** The person has to allow the browser to open the file again. */
  | "needs-permission"
  /** The person has to choose the file again. */
  | "needs-file"
  | "other-tab"
  | "finishing"
  | "failed";

export interface UploadView {
  id: string;
  name: string;
  bytes: number;
  startedUnixMs: number;
  state: UploadState;
  uploadedBytes: number;
  bytesPerSecond: number | undefined;
  error: string | undefined;
  /** The job that the upload became. */
  job: string | undefined;
}

export const uploads = signal<UploadView[]>([]);

interface Entry {
  saved: SavedUpload;
  file: File | undefined;
  /** It is set while the upload is running. */
  controller: AbortController | undefined;
  samples: { at: number; bytes: number }[];
}

const entries = new Map<string, Entry>();

function updateView(id: string, change: Partial<UploadView>): void {
  uploads.value = uploads.value.map((view) => (view.id === id ? { ...view, ...change } : view));
}

function findView(id: string): UploadView | undefined {
  return uploads.value.find((view) => view.id === id);
}

function addEntry(upload: SavedUpload, file: File | undefined, state: UploadState): void {
  entries.set(upload.id, { saved: upload, file, controller: undefined, samples: [] });
  const { id, name, bytes, startedUnixMs } = upload;
  uploads.value = [
    ...uploads.value,
    {
      id,
      name,
      bytes,
      startedUnixMs,
      state,
      uploadedBytes: 0,
      bytesPerSecond: undefined,
      error: undefined,
      job: undefined,
    },
  ];
}

/** An edit that is missing does not count, because the form forgets edits. */
function hasOtherEdits(edits: Edits, earlier: SavedUpload): boolean {
  return JSON.stringify({ ...earlier.edits, ...edits }) !== JSON.stringify(earlier.edits);
}

function findEarlierUpload({ file, subtitles }: PickedVideo, edits: Edits): Entry | undefined {
  return [...entries.values()].find(
    ({ saved }) =>
      !hasOtherEdits(edits, saved) &&
      (!subtitles.length || JSON.stringify(subtitles) === JSON.stringify(saved.subtitles)) &&
      saved.name === file.name &&
      saved.bytes === file.size &&
      saved.modified === file.lastModified &&
      findView(saved.id)?.state !== "failed",
  );
}

/** Starts an upload for each file, or resumes the file's earlier upload. */
export async function startUploads(
  picked: PickedVideo[],
  recipe: string,
  edits: Edits,
): Promise<void> {
  // A file can be dropped before the service has said who is signed in.
  const owner = await waitForValue(user);
  for (const video of picked) {
    const { file, handle, subtitles } = video;
    const existing = findEarlierUpload(video, edits);
    if (existing) {
      if (!existing.file) {
        existing.file = file;
        existing.saved.isPaused = false;
        updateView(existing.saved.id, { state: "queued" });
      }
      continue;
    }

    const upload: SavedUpload = {
      id: generateId(),
      user: owner,
      name: file.name,
      bytes: file.size,
      modified: file.lastModified,
      type: file.type,
      recipe,
      edits,
      subtitles,
      startedUnixMs: Date.now(),
      isPaused: false,
      ...(handle ? { handle } : {}),
    };
    addEntry(upload, file, "queued");
    await savedUploads.put(upload);
  }
  startQueuedUploads();
}

/** Loads the uploads that were unfinished when the web app was closed. */
export async function restoreUploads(owner: string): Promise<void> {
  const own = (await savedUploads.list()).filter((saved) => saved.user === owner);
  for (const saved of own.sort((a, b) => a.startedUnixMs - b.startedUnixMs)) {
    const permission = await saved.handle?.queryPermission({ mode: "read" });
    // The user may have added the file meanwhile.
    if (entries.has(saved.id)) continue;
    addEntry(saved, undefined, getRestoredState(saved, permission));
    void showStoredBytes(saved);
  }
  startQueuedUploads();
}

/** `permission` is undefined if the browser gave no handle for the file. */
function getRestoredState(
  saved: SavedUpload,
  permission: PermissionState | undefined,
): UploadState {
  if (saved.isPaused) return "paused";
  if (permission === "granted") return "queued";
  return permission ? "needs-permission" : "needs-file";
}

/** Shows how much of an interrupted upload S3 already has. */
async function showStoredBytes({ id, upload }: SavedUpload): Promise<void> {
  if (!upload) return;
  const path = `/api/uploads/${upload}`;
  const response = await callApi<UploadedParts>("GET", path).catch(() => undefined);
  if (!response || findView(id)?.uploadedBytes) return;
  updateView(id, { uploadedBytes: response.parts.reduce((sum, part) => sum + part.bytes, 0) });
}

export function pauseUpload(id: string): void {
  const entry = entries.get(id);
  if (!entry) return;
  entry.saved.isPaused = true;
  void savedUploads.put(entry.saved);
  updateView(id, { state: "paused", bytesPerSecond: undefined });
  entry.controller?.abort();
  startQueuedUploads();
}

/** It must be called in a click handler, because only then the browser asks for file access. */
export async function resumeUpload(id: string): Promise<void> {
  const entry = entries.get(id);
  if (!entry) return;
  const { handle } = entry.saved;
  if (!entry.file && handle && (await handle.requestPermission({ mode: "read" })) !== "granted") {
    return;
  }
  entry.saved.isPaused = false;
  void savedUploads.put(entry.saved);
  updateView(id, { state: entry.file || handle ? "queued" : "needs-file", error: undefined });
  startQueuedUploads();
}

export function cancelUpload(id: string): void {
  const entry = entries.get(id);
  if (!entry) return;
  forgetUpload(id);
  entry.controller?.abort();
  if (entry.saved.upload) {
    void callApi("DELETE", `/api/uploads/${entry.saved.upload}`).catch(() => undefined);
  }
  startQueuedUploads();
}

/** Aborts all uploads of the user, including those that other browsers began. */
export async function discardAllUploads(): Promise<void> {
  for (const { id, job } of uploads.value) {
    if (job) continue;
    entries.get(id)?.controller?.abort();
    forgetUpload(id);
  }
  await callApi("DELETE", "/api/uploads");
}

/** Removes an upload from the web app and from the browser's database. */
export function forgetUpload(id: string): void {
  entries.delete(id);
  uploads.value = uploads.value.filter((view) => view.id !== id);
  void savedUploads.delete(id);
}

function startQueuedUploads(): void {
  const isRunning = (id: string) => entries.get(id)?.controller;
  const running = uploads.value.filter(({ id }) => isRunning(id)).length;
  // An upload that waits for the user's other jobs shows as queued although it is running.
  const queued = uploads.value.filter(({ id, state }) => state === "queued" && !isRunning(id));
  for (const view of queued.slice(0, Math.max(0, MAX_ACTIVE_UPLOADS - running))) {
    const entry = entries.get(view.id);
    if (entry && !entry.controller) void runUpload(entry);
  }
  void keepScreenOn();
}

async function runUpload(entry: Entry): Promise<void> {
  const { id } = entry.saved;
  const controller = new AbortController();
  entry.controller = controller;
  try {
    const job = await runInOneTab(id, controller.signal, () => sendFile(entry, controller.signal));
    updateView(id, { job });
    void savedUploads.delete(id);
  } catch (error) {
    if (!controller.signal.aborted) await handleFailure(entry, error);
  } finally {
    if (entry.controller === controller) entry.controller = undefined;
    startQueuedUploads();
  }
}

/** Only one tab sends a file. When that tab is closed, another one continues. */
async function runInOneTab<T>(id: string, signal: AbortSignal, work: () => Promise<T>): Promise<T> {
  // Browsers have locks only on https and localhost.
  if (!navigator.locks) return work();
  const isFree = await navigator.locks.request(
    `upload-${id}`,
    { ifAvailable: true },
    async (lock) => lock !== null,
  );
  if (!isFree) updateView(id, { state: "other-tab" });

  return navigator.locks.request(`upload-${id}`, { signal }, async () => {
    const isFinished = !isFree && !(await savedUploads.list()).some((saved) => saved.id === id);
    if (!isFinished) return work();
    forgetUpload(id);
    throw new DOMException("the other tab has finished this upload", "AbortError");
  });
}

/** Begins or resumes the upload, completes it, and returns the id of its job. */
async function sendFile(entry: Entry, signal: AbortSignal): Promise<string> {
  const { saved } = entry;
  const { id, name, bytes, type, recipe, edits } = saved;
  const onWaiting = (isWaiting: boolean, cause?: unknown) => {
    if (!signal.aborted) showWaiting(id, isWaiting, cause);
  };
  onWaiting(false);
  entry.file ??= await reopenFile(saved);

  if (!saved.upload) {
    const files = saved.subtitles ?? [];
    const store = () => callApi<StoredSubtitles>("POST", "/api/subtitles", { files }, signal);
    const stored = files.length ? await retry(store, { signal, onWaiting }) : {};

    const body = { name, bytes, type, recipe, edits, ...stored, multipart: true };
    const begin = () => callApi<Upload>("POST", "/api/uploads", body, signal);
    const { upload, part_bytes } = await retry(begin, { signal, onWaiting });
    saved.upload = upload;
    saved.partBytes = part_bytes;
    await savedUploads.put(saved);
  }

  preloadPlayer();
  entry.samples = [];
  await sendParts(entry.file, saved.upload, saved.partBytes ?? 0, {
    signal,
    onWaiting,
    onProgress: (sentBytes) => showProgress(entry, sentBytes),
  });
  updateView(id, { state: "finishing", uploadedBytes: bytes });

  // Retrying after a lost response is safe, because a second request returns the same job.
  const path = `/api/uploads/${saved.upload}/complete`;
  const complete = () =>
    callApi<JobReference>("POST", path, undefined, signal, COMPLETE_TIMEOUT_MS);
  const { job } = await retry(complete, { signal });
  return job;
}

function showWaiting(id: string, isWaiting: boolean, cause: unknown): void {
  let state: UploadState = isWaiting ? "offline" : "sending";
  if (cause instanceof ApiError && cause.code === "too-many-jobs") state = "queued";
  if (findView(id)?.state === state) return;
  updateView(id, isWaiting ? { state, bytesPerSecond: undefined } : { state });
}

function showProgress({ saved, samples }: Entry, sentBytes: number): void {
  const now = performance.now();
  const last = samples.at(-1);
  if (last && sentBytes < saved.bytes) {
    // The count drops when a part is sent again, but the progress bar must not move back.
    if (sentBytes < last.bytes || now - last.at < PROGRESS_INTERVAL_MS) return;
  }

  samples.push({ at: now, bytes: sentBytes });
  while (samples.length > 2 && now - samples[0]!.at > SPEED_WINDOW_MS) samples.shift();

  const first = samples[0]!;
  const elapsedS = (now - first.at) / 1000;
  const bytesPerSecond = elapsedS > 1 ? (sentBytes - first.bytes) / elapsedS : undefined;
  updateView(saved.id, { uploadedBytes: sentBytes, bytesPerSecond });
}

async function reopenFile({ handle, bytes, modified }: SavedUpload): Promise<File> {
  const file = await handle?.getFile().catch(() => undefined);
  if (!file || file.size !== bytes || file.lastModified !== modified) {
    throw new FileGoneError("the file has changed");
  }
  return file;
}

async function handleFailure(entry: Entry, error: unknown): Promise<void> {
  const { id } = entry.saved;
  if (error instanceof FileGoneError) {
    entry.file = undefined;
    delete entry.saved.handle;
    await savedUploads.put(entry.saved);
    updateView(id, {
      state: "needs-file",
      bytesPerSecond: undefined,
      error: "The file was changed, moved or deleted since the upload began.",
    });
    return;
  }

  console.error("an upload failed", error);
  void savedUploads.delete(id);
  updateView(id, {
    state: "failed",
    bytesPerSecond: undefined,
    error:
      error instanceof ApiError
        ? error.message
        : "The browser could not send this file. Choose it again.",
  });
}

/** `crypto.randomUUID` exists only on https and localhost. */
function generateId(): string {
  return [...crypto.getRandomValues(new Uint8Array(16))]
    .map((byte) => byte.toString(16).padStart(2, "0"))
    .join("");
}

let screenLock: Promise<WakeLockSentinel> | undefined;

/** A phone that turns its screen off stops sending. */
async function keepScreenOn(): Promise<void> {
  const isSending = uploads.value.some(
    ({ state }) => state === "sending" || state === "offline" || state === "queued",
  );
  if (!navigator.wakeLock) return;
  if (isSending && !screenLock && !document.hidden) {
    const lock = navigator.wakeLock.request("screen");
    screenLock = lock;
    // The browser releases the lock when the page is hidden, and refuses it if the battery is low.
    const release = () => {
      if (screenLock === lock) screenLock = undefined;
    };
    lock.then((held) => held.addEventListener("release", release), release);
  } else if (!isSending && screenLock) {
    const lock = screenLock;
    screenLock = undefined;
    await lock.then((held) => held.release()).catch(() => undefined);
  }
}

document.addEventListener("visibilitychange", () => void keepScreenOn());
