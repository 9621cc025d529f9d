// Reads a job's rows from any position on, while its broadcast runs or afterwards. A broadcast's
// rows are first stored by segment, then by part, and for a recording as one file. Each is the
// concatenation of the former, so a byte position is valid in all of them.
// `pipeline/store/src/jobs/rows.rs` reads them in the same way.

import { ApiError } from "../common/api-error.ts";
import { ReadCache } from "../common/read-cache.ts";
import type { JobIndex } from "../jobs/job-index.ts";
import type { Archive, Parts } from "../live/archive.ts";
import { isFinished } from "../model/job-state.ts";
import { Row } from "../model/schema.ts";
import type { Job, RowsPage } from "../model/schema.ts";
import { keys } from "../storage/records.ts";
import type { ArchivePart, ArchivePosition } from "../storage/records.ts";
import type { Store } from "../storage/s3.ts";

/** No row is larger (`MAX_FRAME_ROWS_MB` in pipeline/python/functions/runner.py). */
const PAGE_BYTES = 1 << 20;
const MAX_SEGMENTS_PER_PAGE = 30;
/** `latest` begins so many segments, or in a file so many bytes, before the end. */
const LATEST_SEGMENTS = 15;
const LATEST_BYTES = 1 << 16;
/** A search by time reads this much at each step, and ends this near to its target. */
const PROBE_BYTES = 1 << 14;
/** The sizes of so many segments are looked up at a time. */
const SIZE_BATCH = 8;
const NEWLINE = 10;

/** The first segment that a reader has not finished. `start` is its position in the final file. */
interface Segment {
  number: number;
  start: number;
}

/** As text this is `POSITION` or `POSITION-NUMBER-START`. The segment only saves requests. */
interface Cursor {
  position: number;
  segment?: Segment;
}

interface FoundRow {
  position: number;
  timeS: number;
}

export interface RowsRequest {
  /** A cursor, or `latest`. Without it, the oldest rows come first. */
  after: string | undefined;
  fromS?: number | undefined;
  /** Without a cursor, a broadcast's rows begin shortly before this time. */
  sinceUnixMs?: number;
  holdMemory: (bytes: number) => void;
}

/** One of the `rows` outputs of a broadcast. */
interface BroadcastRows {
  job: Job;
  name: string;
  archive: Archive;
  /** Returns the position in these rows at which a part begins or ends. */
  locate: (boundary: ArchivePosition) => number;
}

/** The caller must already have checked that the user may see the job. */
export class Rows {
  readonly #store: Store;
  readonly #index: JobIndex;
  readonly #parts: Parts;
  readonly #bucket: string;
  /** The rows of a segment are written only once. */
  readonly #sizes = new ReadCache<number | undefined>(10_000);

  constructor(store: Store, index: JobIndex, parts: Parts, resultsBucket: string) {
    this.#store = store;
    this.#index = index;
    this.#parts = parts;
    this.#bucket = resultsBucket;
  }

  async read(job: Job, name: string, request: RowsRequest): Promise<RowsPage> {
    const { after, fromS, sinceUnixMs } = request;
    let cursor = after === "latest" ? after : parseCursor(after ?? "0");

    const output = job.outputs.find((output) => output.name === name && output.kind === "rows");
    const broadcast = this.#findBroadcastRows(job, name);
    const isSearching = output ? !after && sinceUnixMs : !after || fromS !== undefined;
    if (broadcast && isSearching) {
      cursor = { position: await this.#searchArchive(broadcast, fromS, sinceUnixMs) };
    }

    if (output) {
      const key = keys.output(job.job, name);
      const position = await this.#findPosition(key, output.bytes, cursor, fromS);
      return this.#readFile(key, output.bytes, position);
    }

    const next = after ?? (cursor === "latest" ? cursor : String(cursor.position));
    const pending = { rows: [], next, is_complete: false };
    if (broadcast) return (await this.#readBroadcast(broadcast, cursor, request)) ?? pending;

    // An upload has its rows only at its end, and a broadcast needs a plan to have any.
    const isPending = job.is_broadcast ? job.state === "uploaded" : !isFinished(job);
    if (isPending) return pending;

    const hasFailed = job.state === "failed" || job.state === "cancelled";
    const message = hasFailed
      ? "This video has ended without a result, so it has no rows."
      : "This video has no such rows. Use the name of an output of the kind rows.";
    throw new ApiError(404, "rows-unknown", message);
  }

  #findBroadcastRows(job: Job, name: string): BroadcastRows | undefined {
    const index = (job.live?.rows?.names ?? job.archive?.rows ?? []).indexOf(name);
    const locate = (boundary: ArchivePosition) => boundary.bytes[index] ?? 0;
    if (index < 0) return undefined;
    return { job, name, locate, archive: this.#index.cachedArchive(job.job, "rows") };
  }

  /** Returns the position of a row shortly before a time, or of the oldest that has not expired. */
  async #searchArchive(rows: BroadcastRows, timeS = 0, unixMs = 0): Promise<number> {
    const { archive, locate } = rows;
    const isBefore = (end: ArchivePosition) => end.time_s < timeS || end.unix_ms < unixMs;
    const part = await this.#parts.find(archive, isBefore);
    if (!part) return locate(archive.end);

    const start = locate(part.start);
    const bytes = locate(part.end) - start;
    return timeS ? start + (await this.#searchByTime(getPartKey(rows, part), bytes, timeS)) : start;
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
    rows: BroadcastRows,
    cursor: Cursor | "latest",
    request: RowsRequest,
  ): Promise<RowsPage | undefined> {
    const { job, archive, locate } = rows;
    const archivedBytes = locate(archive.end);
    if (cursor !== "latest" && cursor.position < archivedBytes) {
      return this.#readPart(rows, cursor.position);
    }

    if (job.live) return this.#readSegments(rows, cursor, request);
    if (cursor !== "latest" && cursor.position > archivedBytes && job.state === "done") {
      refuseCursor();
    }
    return { rows: [], next: String(archivedBytes), is_complete: true };
  }

  async #readPart(rows: BroadcastRows, position: number): Promise<RowsPage> {
    const { archive, locate } = rows;
    const part = await this.#parts.find(archive, (end) => locate(end) <= position);
    if (!part || locate(part.start) > position) {
      throw new ApiError(410, "rows-expired", "These rows have expired. Ask without ?after.");
    }

    const start = locate(part.start);
    const bytes = locate(part.end) - start;
    const page = await this.#readFile(getPartKey(rows, part), bytes, position - start);
    return { rows: page.rows, next: String(start + Number(page.next)), is_complete: false };
  }

  async #readSegments(
    rows: BroadcastRows,
    cursor: Cursor | "latest",
    { after, holdMemory }: RowsRequest,
  ): Promise<RowsPage | undefined> {
    const { job, name } = rows;
    const start = await this.#findSegment(rows, cursor);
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
    // The last segment has no rows. Its job may take long to end, during which the stream's next
    // broadcast can have rows.
    const endNumber = this.#index.cachedWindow(job.job)?.endNumber ?? Infinity;
    const is_complete = segment.number >= endNumber;
    if (next === after && !is_complete) return undefined;
    // Once the job is closed and its files are deleted, a late attempt could write other rows.
    if (!(await this.#store.head(this.#bucket, keys.open(job.job)))) return undefined;
    return { rows: parseRows(Buffer.concat(parts)), next, is_complete };
  }

  /**
   * Skips the segments before a position by their sizes. Returns undefined if they end before it,
   * which also happens when the job has just been closed and they are being deleted.
   */
  async #findSegment(
    { job, name, archive, locate }: BroadcastRows,
    cursor: Cursor | "latest",
  ): Promise<Required<Cursor> | undefined> {
    const unarchived = { number: archive.end.segment, start: locate(archive.end) };
    if (cursor !== "latest" && cursor.segment && cursor.segment.number >= unarchived.number) {
      return { ...cursor, segment: cursor.segment };
    }

    const sizes = new Map<number, number>();
    const measure = async (number: number) => {
      const key = keys.live_rows(job.job, name, String(number));
      const read = async () => (await this.#store.head(this.#bucket, key))?.bytes;
      const bytes = await this.#sizes.get(
        key,
        this.#sizes.last(key) === undefined ? 0 : Infinity,
        read,
      );
      if (bytes !== undefined) sizes.set(number, bytes);
      return bytes !== undefined;
    };
    const measureAll = async (first: number, length: number) =>
      (await Promise.all(Array.from({ length }, (_, index) => measure(first + index)))).every(
        Boolean,
      );

    let next = unarchived.number;
    while (await measureAll(next, SIZE_BATCH)) next += SIZE_BATCH;
    const earlier =
      cursor === "latest" ? Math.min(unarchived.number, LATEST_SEGMENTS - sizes.size) : 0;
    if (earlier > 0) await measureAll(unarchived.number - earlier, earlier);

    const segments = placeSegments(sizes, unarchived);
    if (cursor === "latest") {
      const segment = segments.at(-1 - LATEST_SEGMENTS) ?? segments[0]!;
      return { position: segment.start, segment };
    }

    if (cursor.position > segments.at(-1)!.start) return undefined;
    const segment = segments.findLast(({ start }) => start <= cursor.position)!;
    return { position: cursor.position, segment };
  }
}

function getPartKey({ job, name }: BroadcastRows, part: ArchivePart): string {
  return keys.archived_rows(job.job, `${part.stem}.${name}`);
}

/** Lists the consecutive segments around a known one, and the first that does not exist yet. */
function placeSegments(sizes: Map<number, number>, known: Segment): Segment[] {
  const segments = [known];
  for (let first = known; sizes.has(first.number - 1); first = segments[0]!) {
    const number = first.number - 1;
    segments.unshift({ number, start: first.start - sizes.get(number)! });
  }
  for (let last = known; sizes.has(last.number); last = segments.at(-1)!) {
    segments.push({ number: last.number + 1, start: last.start + sizes.get(last.number)! });
  }
  return segments;
}

export function parseCursor(text: string): Cursor {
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
