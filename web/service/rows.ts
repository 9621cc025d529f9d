// Reads a job's rows from any position on, while its broadcast runs or afterwards. The final file
// is the concatenation of one object for each segment, so a position in it is also one in those
// objects. `pipeline/store/src/jobs/rows.rs` reads them in the same way.

import { ApiError } from "./api-error.ts";
import { isFinished } from "./job-state.ts";
import { keys } from "./records.ts";
import type { Store } from "./s3.ts";
import { Row } from "./schema.ts";
import type { Job, RowsPage } from "./schema.ts";

/** No row is larger (`MAX_FRAME_ROWS_MB` in pipeline/python/functions/runner.py). */
const PAGE_BYTES = 1 << 20;
const MAX_SEGMENTS_PER_PAGE = 30;
/** `latest` begins so many segments, or in a file so many bytes, before the end. */
const LATEST_SEGMENTS = 15;
const LATEST_BYTES = 1 << 16;
/** A search by time reads this much at each step, and ends this near to its target. */
const PROBE_BYTES = 1 << 14;
const NEWLINE = 10;

/** The first segment that a reader has not finished. `start` is its position in the final file. */
interface Segment {
  number: number;
  start: number;
}

/** As text this is `POSITION` or `POSITION-NUMBER-START`. The segment only saves a listing. */
interface Cursor {
  position: number;
  segment?: Segment;
}

interface FoundRow {
  position: number;
  timeS: number;
}

export interface RowsRequest {
  /** A cursor, or `latest`. */
  after: string;
  fromS: string | undefined;
  holdMemory: (bytes: number) => void;
}

/** The caller must already have checked that the user may see the job. */
export class Rows {
  readonly #store: Store;
  readonly #bucket: string;

  constructor(store: Store, resultsBucket: string) {
    this.#store = store;
    this.#bucket = resultsBucket;
  }

  async read(job: Job, name: string, request: RowsRequest): Promise<RowsPage> {
    const cursor = request.after === "latest" ? "latest" : parseCursor(request.after);
    const fromS = request.fromS === undefined ? undefined : parseTime(request.fromS);

    const output = job.outputs.find((output) => output.name === name && output.kind === "rows");
    if (output) {
      const key = keys.output(job.job, name);
      const position = await this.#findPosition(key, output.bytes, cursor, fromS);
      return this.#readFile(key, output.bytes, position);
    }

    const pending = { rows: [], next: request.after, is_complete: false };
    if (job.live?.rows?.names.includes(name)) {
      return (await this.#readBroadcast(job, name, cursor, request)) ?? pending;
    }

    // An upload has its rows only at its end, and a broadcast needs a plan to have any.
    const isPending = job.is_broadcast ? job.state === "uploaded" : !isFinished(job);
    if (isPending) return pending;

    const hasFailed = job.state === "failed" || job.state === "cancelled";
    const message = hasFailed
      ? "This video has ended without a result, so it has no rows."
      : "This video has no such rows. Use the name of an output of the kind `rows`.";
    throw new ApiError(404, "rows-unknown", message);
  }

  async #findPosition(
    key: string,
    bytes: number,
    cursor: Cursor | "latest",
    fromS: number | undefined,
  ): Promise<number> {
    if (fromS !== undefined) return this.#searchByTime(key, bytes, fromS);
    if (cursor !== "latest") return cursor.position;
    if (bytes <= LATEST_BYTES) return 0;
    return (await this.#probe(key, bytes - LATEST_BYTES))?.position ?? bytes;
  }

  /** Returns the position of a row shortly before the first one at this time. */
  async #searchByTime(key: string, bytes: number, timeS: number): Promise<number> {
    let low = 0;
    let high = bytes;
    while (high - low > PROBE_BYTES) {
      const middle = Math.floor((low + high) / 2);
      const row = await this.#probe(key, middle);
      if (row && row.timeS < timeS) low = row.position;
      else high = middle;
    }
    return low;
  }

  /** Finds the first row that begins after a position. Each row begins with its time. */
  async #probe(key: string, after: number): Promise<FoundRow | undefined> {
    for (const length of [PROBE_BYTES, PAGE_BYTES]) {
      const bytes = await this.#store.readRange(this.#bucket, key, after, length);
      const row = /\n\{"time_s": ([\d.e+-]+)[,}]/.exec(bytes?.toString("latin1") ?? "");
      if (row) return { position: after + row.index + 1, timeS: Number(row[1]) };
    }
    return undefined;
  }

  async #readFile(key: string, size: number, position: number): Promise<RowsPage> {
    if (position > size) refuseCursor();
    if (position === size) return { rows: [], next: String(size), is_complete: true };

    const length = Math.min(PAGE_BYTES, size - position);
    const bytes = await this.#store.readRange(this.#bucket, key, position, length);
    if (!bytes) throw new ApiError(404, "rows-unknown", "These rows were deleted.");

    const lines = keepWholeLines(bytes);
    if (!lines.length) refuseRows();
    const next = position + lines.length;
    return { rows: parseRows(lines), next: String(next), is_complete: next === size };
  }

  /** Returns undefined if the client has to ask again with the same cursor. */
  async #readBroadcast(
    job: Job,
    name: string,
    cursor: Cursor | "latest",
    { after, holdMemory }: RowsRequest,
  ): Promise<RowsPage | undefined> {
    const start = await this.#findSegment(job, name, cursor);
    if (!start) return undefined;

    let { position, segment } = start;
    const parts: Buffer[] = [];
    while (parts.length < MAX_SEGMENTS_PER_PAGE && position - start.position < PAGE_BYTES) {
      const key = keys.live_rows(job.job, name, String(segment.number));
      const skippedBytes = position - segment.start;
      const bytes = await this.#store.readRange(this.#bucket, key, skippedBytes, PAGE_BYTES);
      if (!bytes) break;
      holdMemory(bytes.length);

      const lines = keepWholeLines(bytes);
      if (bytes.length && !lines.length) refuseRows();
      parts.push(lines);
      position += lines.length;

      const isSegmentRead = bytes.length < PAGE_BYTES && lines.length === bytes.length;
      if (isSegmentRead) segment = { number: segment.number + 1, start: position };
    }

    const next = formatCursor({ position, segment });
    if (next === after) return undefined;
    // Once the job is closed and its files are deleted, a late attempt could write other rows.
    if (!(await this.#store.head(this.#bucket, keys.open(job.job)))) return undefined;
    return { rows: parseRows(Buffer.concat(parts)), next, is_complete: false };
  }

  /**
   * Skips the segments before a position by their sizes. Returns undefined if they end before it,
   * which also happens when the job has just been closed and they are being deleted.
   */
  async #findSegment(
    job: Job,
    name: string,
    cursor: Cursor | "latest",
  ): Promise<Required<Cursor> | undefined> {
    if (cursor !== "latest" && cursor.segment) return { ...cursor, segment: cursor.segment };

    const prefix = keys.live_rows(job.job, name, "");
    const objects = await this.#store.list(this.#bucket, prefix);
    const sizes = new Map(objects.map(({ key, bytes }) => [key.slice(prefix.length), bytes]));

    const starts = [0];
    for (let number = 0; sizes.has(String(number)); number++) {
      starts.push(starts[number]! + sizes.get(String(number))!);
    }
    if (cursor === "latest") {
      const number = Math.max(0, starts.length - 1 - LATEST_SEGMENTS);
      return { position: starts[number]!, segment: { number, start: starts[number]! } };
    }

    if (cursor.position > starts.at(-1)!) return undefined;
    const number = starts.findLastIndex((start) => start <= cursor.position);
    return { position: cursor.position, segment: { number, start: starts[number]! } };
  }
}

function parseTime(text: string): number {
  const timeS = Number(text);
  if (Number.isFinite(timeS)) return timeS;
  throw new ApiError(400, "bad-request", "from_s: expected a number of seconds.");
}

function parseCursor(text: string): Cursor {
  const match = /^(\d{1,15})(?:-(\d{1,15})-(\d{1,15}))?$/.exec(text) ?? refuseCursor();
  const position = Number(match[1]);
  if (match[2] === undefined) return { position };

  const segment = { number: Number(match[2]), start: Number(match[3]) };
  return segment.start <= position ? { position, segment } : refuseCursor();
}

function formatCursor({ position, segment }: Required<Cursor>): string {
  return `${position}-${segment.number}-${segment.start}`;
}

function refuseCursor(): never {
  throw new ApiError(400, "bad-request", "after: expected `next` of an earlier response.");
}

/** A function runs in the process that writes its rows, so it can write anything instead. */
function refuseRows(): never {
  const problem = "No valid row begins at this position.";
  const advice = "Check the cursor, or else read the raw bytes with `vpctl jobs rows`.";
  throw new ApiError(400, "rows-invalid", `${problem} ${advice}`);
}

function keepWholeLines(bytes: Buffer): Buffer {
  return bytes.subarray(0, bytes.lastIndexOf(NEWLINE) + 1);
}

function parseRows(lines: Buffer): Row[] {
  const texts = lines.toString().split("\n").slice(0, -1);
  try {
    return texts.map((text) => Row.parse(JSON.parse(text, keepLargeIntegers)));
  } catch {
    refuseRows();
  }
}

/** JavaScript would round an integer of 64 bits, such as a perceptual hash. */
function keepLargeIntegers(_key: string, value: unknown, context?: { source?: string }): unknown {
  const isLarge = typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER;
  return isLarge ? JSON.rawJSON(context!.source!) : value;
}
