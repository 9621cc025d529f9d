// Sends one file to S3 in parts. Each part is retried until S3 has it.

import { call, Refused } from "./api.ts";
import { crc32 } from "./crc32.ts";
import type { PartUrl, UploadedParts } from "../service/schema.ts";

/** Parts of one file that are sent at the same time. */
const PARALLEL = 3;
/** A part that makes no progress for this long is sent again. */
const STALL_MS = 30_000;
const MAX_PAUSE_MS = 15_000;

/** The file was changed, moved or deleted since the person chose it. */
export class FileGone extends Error {}

/** The server could not be reached. */
class Unreachable extends Error {}

export interface Progress {
  /** Bytes that have arrived. */
  arrived: (bytes: number) => void;
  /** Called with true when the network or the server fails, with false when a call succeeds. */
  waiting: (isWaiting: boolean, cause?: unknown) => void;
}

export async function sendParts(
  file: File,
  upload: string,
  partBytes: number,
  progress: Progress,
  signal: AbortSignal,
): Promise<void> {
  const path = `/api/uploads/${upload}`;
  const sizeOf = (number: number) => Math.min(partBytes, file.size - (number - 1) * partBytes);
  const { parts } = await persist(
    () => call<UploadedParts>("GET", path, undefined, signal),
    progress,
    signal,
  );
  const done = new Set(
    parts.filter((part) => part.bytes === sizeOf(part.number)).map((part) => part.number),
  );
  const missing = Array.from(
    { length: Math.ceil(file.size / partBytes) },
    (_, index) => index + 1,
  ).filter((number) => !done.has(number));
  const onTheWay = new Map<number, number>();
  let arrived = [...done].reduce((sum, number) => sum + sizeOf(number), 0);
  const report = () =>
    progress.arrived(arrived + [...onTheWay.values()].reduce((sum, bytes) => sum + bytes, 0));
  report();

  const rest = missing[Symbol.iterator]();
  const worker = async () => {
    for (const number of rest) {
      const bytes = await read(file, (number - 1) * partBytes, sizeOf(number));
      const checksum = await crc32(bytes);
      // Chromium sends a Blob ten times as fast as an array.
      const body = new Blob([bytes]);
      await persist(
        async () => {
          const { url } = await call<PartUrl>(
            "POST",
            `${path}/parts`,
            { number, crc32: checksum },
            signal,
          );
          await put(url, body, checksum, signal, (loaded) => {
            onTheWay.set(number, loaded);
            report();
          }).finally(() => onTheWay.delete(number));
        },
        progress,
        signal,
      );
      arrived += bytes.length;
      report();
    }
  };
  await Promise.all(Array.from({ length: PARALLEL }, worker));
}

/** Repeats a step until it succeeds or the service refuses it for good. */
export async function persist<T>(
  step: () => Promise<T>,
  progress: Pick<Progress, "waiting">,
  signal: AbortSignal,
): Promise<T> {
  for (let pause = 500; ; pause = Math.min(2 * pause, MAX_PAUSE_MS)) {
    try {
      const result = await step();
      progress.waiting(false);
      return result;
    } catch (error) {
      signal.throwIfAborted();
      const isTemporary =
        error instanceof Unreachable ||
        error instanceof TypeError ||
        (error instanceof Refused && error.isTemporary);
      if (!isTemporary) throw error;
      progress.waiting(true, error);
      await online(pause, signal);
    }
  }
}

/** Waits for the pause, or until the network is back. */
function online(pause: number, signal: AbortSignal): Promise<void> {
  return new Promise((done, fail) => {
    const end = new AbortController();
    const finish = (result: () => void) => {
      clearTimeout(timer);
      end.abort();
      result();
    };
    const timer = setTimeout(() => finish(done), pause);
    addEventListener("online", () => finish(done), { signal: end.signal });
    signal.addEventListener("abort", () => finish(() => fail(signal.reason)), {
      signal: end.signal,
    });
  });
}

async function read(file: File, from: number, length: number): Promise<Uint8Array<ArrayBuffer>> {
  try {
    return new Uint8Array(await file.slice(from, from + length).arrayBuffer());
  } catch (error) {
    throw new FileGone("the file cannot be read", { cause: error });
  }
}

/** `fetch` does not report the progress of a request, so this is an XMLHttpRequest. */
function put(
  url: string,
  body: Blob,
  checksum: string,
  signal: AbortSignal,
  loaded: (bytes: number) => void,
): Promise<void> {
  return new Promise((done, fail) => {
    const request = new XMLHttpRequest();
    let timer = setTimeout(() => request.abort(), STALL_MS);
    const abort = () => request.abort();
    signal.addEventListener("abort", abort);
    request.upload.onprogress = (event) => {
      clearTimeout(timer);
      timer = setTimeout(() => request.abort(), STALL_MS);
      loaded(event.loaded);
    };
    request.onloadend = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", abort);
      if (request.status >= 200 && request.status < 300) done();
      // Also for an expired URL (403) and damaged bytes (400): the next attempt gets a new URL and
      // sends the part again.
      else fail(signal.aborted ? signal.reason : new Unreachable(`S3 answered ${request.status}`));
    };
    request.open("PUT", url);
    request.setRequestHeader("x-amz-checksum-crc32", checksum);
    request.send(body);
  });
}
