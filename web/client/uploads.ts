// All uploads of this page. They survive a reload: the browser's database has their list, S3 has
// their parts.

import { signal } from "@preact/signals";
import { call, Refused } from "./api.ts";
import type { Picked } from "./file-picker.ts";
import { filled } from "./wait-for-value.ts";
import { FileGone, persist, sendParts } from "./multipart.ts";
import { saved } from "./saved-uploads.ts";
import { user } from "./session.tsx";
import type { SavedUpload } from "./saved-uploads.ts";
import type { Edits, JobName, Upload as Begun } from "../service/schema.ts";

/**
 * Files that are sent at the same time. The others wait, so that the first ones can be processed
 * early.
 */
const ACTIVE = 2;
/** The speed is the average over this time. */
const SPEED_MS = 8000;
/** Timeout of the last call. S3 may copy all parts before it answers. */
const COMPLETE_MS = 600_000;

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
  arrived: number;
  /** Bytes a second, once it is known. */
  speed: number | undefined;
  error: string | undefined;
  /** The job that the upload became. */
  job: string | undefined;
}

export const uploads = signal<UploadView[]>([]);

interface Entry {
  saved: SavedUpload;
  file: File | undefined;
  stop: AbortController | undefined;
  samples: { at: number; bytes: number }[];
}

const entries = new Map<string, Entry>();

function update(id: string, change: Partial<UploadView>): void {
  uploads.value = uploads.value.map((view) => (view.id === id ? { ...view, ...change } : view));
}

function view(id: string): UploadView | undefined {
  return uploads.value.find((one) => one.id === id);
}

function add(upload: SavedUpload, file: File | undefined, state: UploadState): void {
  entries.set(upload.id, { saved: upload, file, stop: undefined, samples: [] });
  const { id, name, bytes, startedUnixMs } = upload;
  uploads.value = [
    ...uploads.value,
    {
      id,
      name,
      bytes,
      startedUnixMs,
      state,
      arrived: 0,
      speed: undefined,
      error: undefined,
      job: undefined,
    },
  ];
}

/** An edit that is missing does not count, because the form forgets edits. */
function hasOtherEdits(edits: Edits, earlier: SavedUpload): boolean {
  return JSON.stringify({ ...earlier.edits, ...edits }) !== JSON.stringify(earlier.edits);
}

/** Starts an upload for each file, or resumes the file's earlier upload. */
export async function upload(picked: Picked[], recipe: string, edits: Edits): Promise<void> {
  // A file can be dropped before the service has answered who is signed in.
  const owner = await filled(user);
  for (const { file, handle } of picked) {
    const known = [...entries.values()].find(
      ({ saved: one }) =>
        !hasOtherEdits(edits, one) &&
        one.name === file.name &&
        one.bytes === file.size &&
        one.modified === file.lastModified &&
        view(one.id)?.state !== "failed",
    );
    if (known) {
      if (!known.file) {
        known.file = file;
        known.saved.isPaused = false;
        update(known.saved.id, { state: "queued" });
      }
      continue;
    }
    const fresh: SavedUpload = {
      id: randomId(),
      user: owner,
      name: file.name,
      bytes: file.size,
      modified: file.lastModified,
      type: file.type,
      recipe,
      edits,
      startedUnixMs: Date.now(),
      isPaused: false,
      ...(handle ? { handle } : {}),
    };
    add(fresh, file, "queued");
    await saved.put(fresh);
  }
  next();
}

/** Loads the uploads that were unfinished when the page was closed. */
export async function restore(owner: string): Promise<void> {
  const own = (await saved.all()).filter((one) => one.user === owner);
  for (const one of own.sort((a, b) => a.startedUnixMs - b.startedUnixMs)) {
    const permission = await one.handle?.queryPermission({ mode: "read" });
    // The user may have added the file meanwhile.
    if (entries.has(one.id)) continue;
    add(
      one,
      undefined,
      one.isPaused
        ? "paused"
        : permission === "granted"
          ? "queued"
          : permission
            ? "needs-permission"
            : "needs-file",
    );
    void showArrived(one);
  }
  next();
}

/** Shows how much of an interrupted upload has arrived. */
async function showArrived({ id, upload }: SavedUpload): Promise<void> {
  if (!upload) return;
  const answer = await call<{ parts: { bytes: number }[] }>("GET", `/api/uploads/${upload}`).catch(
    () => undefined,
  );
  if (answer && !view(id)?.arrived)
    update(id, { arrived: answer.parts.reduce((sum, part) => sum + part.bytes, 0) });
}

export function pause(id: string): void {
  const entry = entries.get(id);
  if (!entry) return;
  entry.saved.isPaused = true;
  void saved.put(entry.saved);
  update(id, { state: "paused", speed: undefined });
  entry.stop?.abort();
  next();
}

/**
 * Must be called in a click handler. Only then the browser asks whether the page may open the file.
 */
export async function resume(id: string): Promise<void> {
  const entry = entries.get(id);
  if (!entry) return;
  const { handle } = entry.saved;
  if (!entry.file && handle && (await handle.requestPermission({ mode: "read" })) !== "granted")
    return;
  entry.saved.isPaused = false;
  void saved.put(entry.saved);
  update(id, { state: entry.file || handle ? "queued" : "needs-file", error: undefined });
  next();
}

export function remove(id: string): void {
  const entry = entries.get(id);
  if (!entry) return;
  forget(id);
  entry.stop?.abort();
  if (entry.saved.upload)
    void call("DELETE", `/api/uploads/${entry.saved.upload}`).catch(() => undefined);
  next();
}

/** Ends all uploads of the user, also those that other browsers began. */
export async function discardAll(): Promise<void> {
  for (const { id, job } of uploads.value) {
    if (job) continue;
    entries.get(id)?.stop?.abort();
    forget(id);
  }
  await call("DELETE", "/api/uploads");
}

/** Removes an upload from the page and from the browser's database. */
export function forget(id: string): void {
  entries.delete(id);
  uploads.value = uploads.value.filter((one) => one.id !== id);
  void saved.delete(id);
}

function next(): void {
  const runs = (id: string) => entries.get(id)?.stop;
  const running = uploads.value.filter(({ id }) => runs(id)).length;
  // An upload that waits for the user's other jobs is queued, and runs already.
  const queued = uploads.value.filter(({ id, state }) => state === "queued" && !runs(id));
  for (const one of queued.slice(0, Math.max(0, ACTIVE - running))) {
    const entry = entries.get(one.id);
    if (entry && !entry.stop) void start(entry);
  }
  void keepScreenOn();
}

async function start(entry: Entry): Promise<void> {
  const { id } = entry.saved;
  const stop = new AbortController();
  entry.stop = stop;
  try {
    const job = await oneTab(id, stop.signal, () => send(entry, stop.signal));
    update(id, { job });
    void saved.delete(id);
  } catch (error) {
    if (!stop.signal.aborted) await fail(entry, error);
  } finally {
    if (entry.stop === stop) entry.stop = undefined;
    next();
  }
}

/** Only one tab sends a file. When that tab is closed, another one continues. */
async function oneTab<T>(id: string, signal: AbortSignal, work: () => Promise<T>): Promise<T> {
  // Browsers have locks only on https and localhost.
  if (!navigator.locks) return work();
  const isFree = await navigator.locks.request(
    `upload-${id}`,
    { ifAvailable: true },
    async (lock) => lock !== null,
  );
  if (!isFree) update(id, { state: "other-tab" });
  return navigator.locks.request(`upload-${id}`, { signal }, async () => {
    const isOver = !isFree && !(await saved.all()).some((one) => one.id === id);
    if (!isOver) return work();
    forget(id);
    throw new DOMException("the other tab has finished this upload", "AbortError");
  });
}

async function send(entry: Entry, signal: AbortSignal): Promise<string> {
  const upload = entry.saved;
  const { id, name, bytes, type, recipe, edits } = upload;
  const waiting = (isWaiting: boolean, cause?: unknown) => {
    const isBehindOthers = cause instanceof Refused && cause.code === "too-many-jobs";
    const state = isBehindOthers ? "queued" : isWaiting ? "offline" : "sending";
    if (!signal.aborted && view(id)?.state !== state)
      update(id, { state, ...(isWaiting ? { speed: undefined } : {}) });
  };
  waiting(false);
  entry.file ??= await reopen(upload);
  if (!upload.upload) {
    const begun = await persist(
      () => call<Begun>("POST", "/api/uploads", { name, bytes, type, recipe, edits }, signal),
      { waiting },
      signal,
    );
    upload.upload = begun.upload;
    upload.partBytes = begun.part_bytes;
    await saved.put(upload);
  }
  const arrived = (sent: number) => {
    const now = performance.now();
    const { samples } = entry;
    const last = samples.at(-1);
    // A part that is sent again makes the sum smaller.
    if (last && (sent < last.bytes || now - last.at < 200) && sent < bytes) return;
    samples.push({ at: now, bytes: sent });
    while (samples.length > 2 && now - (samples[0]?.at ?? now) > SPEED_MS) samples.shift();
    const first = samples[0];
    const seconds = first ? (now - first.at) / 1000 : 0;
    update(id, {
      arrived: sent,
      speed: first && seconds > 1 ? (sent - first.bytes) / seconds : undefined,
    });
  };
  entry.samples = [];
  await sendParts(entry.file, upload.upload, upload.partBytes ?? 0, { arrived, waiting }, signal);
  update(id, { state: "finishing", arrived: bytes });
  // The answer can get lost. A second call returns the same job.
  const path = `/api/uploads/${upload.upload}/complete`;
  const complete = () => call<JobName>("POST", path, undefined, signal, COMPLETE_MS);
  const { job } = await persist(complete, { waiting: () => undefined }, signal);
  return job;
}

async function reopen({ handle, bytes, modified }: SavedUpload): Promise<File> {
  const file = await handle?.getFile().catch(() => undefined);
  if (!file || file.size !== bytes || file.lastModified !== modified)
    throw new FileGone("the file has changed");
  return file;
}

async function fail(entry: Entry, error: unknown): Promise<void> {
  const { id } = entry.saved;
  if (error instanceof FileGone) {
    entry.file = undefined;
    delete entry.saved.handle;
    await saved.put(entry.saved);
    update(id, {
      state: "needs-file",
      speed: undefined,
      error: "The file was changed, moved or deleted since the upload began.",
    });
    return;
  }
  console.error("an upload failed", error);
  void saved.delete(id);
  update(id, {
    state: "failed",
    speed: undefined,
    error:
      error instanceof Refused
        ? error.message
        : "The browser could not send this file. Choose it again.",
  });
}

/** `crypto.randomUUID` exists only on https and localhost. */
function randomId(): string {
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
