// Finds the newest segments of a broadcast, without any listing (docs/internals/live.md).

import { ReadCache } from "../common/read-cache.ts";
import { schemas } from "../storage/record-store.ts";
import { keys, MAX_SEGMENT_RECORD_BYTES, WINDOW_SEGMENTS } from "../storage/records.ts";
import type { JobResult, Live, PlannedBroadcast, Segment } from "../storage/records.ts";
import type { Store } from "../storage/s3.ts";
import { formatNumber, isCodecName, searchEnd } from "./archive.ts";
import type { TrackKind } from "./archive.ts";

/** The disposable renditions are given up if they are further behind what was sent. */
export const MAX_SEGMENTS_BEHIND = 5;
/** All viewers share a read for this long while a segment is due, and otherwise for longer. */
const DUE_MAX_AGE_MS = 200;
const CALM_MAX_AGE_MS = 1000;
const MAX_INIT_BYTES = 1 << 16;

/** Unlike in the record, the offsets of its tracks count from the start of the object. */
export type StoredSegment = Omit<Segment, "chunk" | "task" | "rows">;

export interface WindowEntry {
  number: number;
  durationS: number;
  format: number;
  /** It is undefined if the object is missing or damaged, or if its transform was skipped. */
  stored?: StoredSegment | undefined;
  /** The disposable renditions from this one on exist. */
  firstRendition?: number | undefined;
}

/** Consecutive segments, without the empty one that marks the end. */
export interface Sequence {
  entries: WindowEntry[];
  hasEnded: boolean;
}

export interface Window extends Sequence {
  job: string;
  input: PlannedBroadcast;
  /** Whether the job has its final result, after which its intermediate files are deleted. */
  isOver: boolean;
  /** The number of the segment that marks the end, once that is known. */
  endNumber: number | undefined;
  /** What the driver has last reported. */
  progress: Live | undefined;
  /** The segments of the disposable renditions, unless those are too far behind. */
  disposable: Sequence | undefined;
}

const findEnd = (live?: Live | null) => (live ? live.first + live.segments.length : 0);
const hasEnded = (live?: Live) => live?.segments.at(-1)?.video_s === 0;

export class Windows {
  readonly #store: Store;
  readonly #bucket: string;
  /** A damaged object is null, and a missing one is undefined. */
  readonly #segments = new ReadCache<StoredSegment | null | undefined>(10_000);
  readonly #ends = new ReadCache<number>(1000);
  readonly #progress = new ReadCache<Live | undefined>(1000);
  readonly #inits = new ReadCache<Buffer | undefined>(200);

  constructor(store: Store, resultsBucket: string) {
    this.#store = store;
    this.#bucket = resultsBucket;
  }

  async read(job: string, input: PlannedBroadcast, claim: JobResult | undefined): Promise<Window> {
    const isOver = claim !== undefined && claim.state !== "processing";
    // Only the driver knows which transforms are skipped, until its window is deleted with the job.
    const followsDriver = !input.renditions || (input.hides_original && !isOver);
    const storedEnd = followsDriver ? undefined : await this.#findStoredEnd(job, claim, isOver);
    const progress = await this.#readProgress(job, input, claim, storedEnd);
    const end = storedEnd ?? findEnd(progress);

    const list = (first: number, end: number, isListedByDriver = false) => {
      const length = Math.max(0, Math.min(WINDOW_SEGMENTS, end - first));
      const numbers = Array.from({ length }, (_, index) => end - length + index);
      const listed = isListedByDriver ? progress : undefined;
      return Promise.all(numbers.map((number) => this.#readEntry(job, input, number, listed)));
    };
    const isHidden = input.hides_original || !input.renditions;
    const entries = await list(isHidden ? (progress?.first ?? 0) : 0, end, isHidden);
    const endNumber =
      entries.find((entry) => entry?.durationS === 0)?.number ??
      (hasEnded(progress) && findEnd(progress) >= end ? findEnd(progress) - 1 : undefined);

    let disposable: Sequence | undefined;
    if (progress && input.variants?.length && end - findEnd(progress) <= MAX_SEGMENTS_BEHIND) {
      disposable = {
        entries: fillHoles(await list(progress.first, findEnd(progress), true)),
        hasEnded: isOver || findEnd(progress) >= (endNumber ?? Infinity),
      };
    }

    const sequence = { entries: fillHoles(entries), hasEnded: isOver || endNumber !== undefined };
    return { ...sequence, job, input, isOver, endNumber, progress, disposable };
  }

  /** Reads a format's initialization segment from the newest segment that has one. */
  async readInit({ job, entries }: Window, kind: TrackKind, format: number) {
    const entry = entries.findLast((entry) => entry.format === format && entry.stored?.[kind]);
    if (!entry) return undefined;

    const { offset, init_bytes } = entry.stored![kind]!;
    const key = keys.segment(job, formatNumber(entry.number));
    const read = () => this.#store.readRange(this.#bucket, key, offset, init_bytes);
    const name = `${job} ${kind} ${format}`;
    return this.#inits.get(name, this.#inits.last(name) ? Infinity : 0, read);
  }

  /** Returns undefined if nothing is known about this segment. */
  async #readEntry(
    job: string,
    input: PlannedBroadcast,
    number: number,
    progress: Live | undefined,
  ): Promise<WindowEntry | undefined> {
    const listed = progress?.segments[number - progress.first];
    const firstRendition = listed?.first_rendition ?? undefined;
    // A skipped transform is made up for later, but an entry of a playlist must never change.
    const isSkipped = input.hides_original && listed && firstRendition === undefined;
    const key = keys.segment(job, formatNumber(number));
    const read = () => this.#segments.get(key, Infinity, () => this.#load(key, number));
    const stored = isSkipped || !input.renditions ? undefined : ((await read()) ?? undefined);

    const durationS = listed?.video_s ?? stored?.duration_s;
    const format = listed?.format ?? stored?.format ?? 0;
    if (durationS === undefined) return undefined;
    return { number, durationS, format, stored, firstRendition };
  }

  /** Returns the first number that has no object yet. */
  #findStoredEnd(job: string, claim: JobResult | undefined, isOver: boolean): Promise<number> {
    const exists = async (number: number) => {
      const key = keys.segment(job, formatNumber(number));
      const segment = this.#segments.last(key) ?? (await this.#load(key, number));
      if (segment !== undefined) await this.#segments.get(key, Infinity, async () => segment);
      return segment !== undefined;
    };

    // The search is repeated once after the job is over, and its result then stays.
    const name = `${job} ${isOver}`;
    const maxAgeMs = isOver ? Infinity : this.#chooseMaxAgeMs(job, this.#ends.last(name) ?? 0);
    // The retention never deletes what follows the claim's archive.
    const claimed = Math.max(claim?.archive?.video.segment ?? 0, findEnd(claim?.live));
    return this.#ends.get(name, maxAgeMs, (last = 0) => searchEnd(Math.max(last, claimed), exists));
  }

  /** The next segment is due when it has lasted nearly as long as the shorter of the last two. */
  #chooseMaxAgeMs(job: string, end: number): number {
    const find = (number: number) => this.#segments.last(keys.segment(job, formatNumber(number)));
    const newest = find(end - 1);
    if (!newest) return DUE_MAX_AGE_MS;
    if (newest.duration_s === 0) return Infinity;

    const expectedS = Math.min(newest.duration_s, find(end - 2)?.duration_s ?? 0);
    const dueUnixMs = newest.unix_ms + 1000 * (newest.duration_s + 0.8 * expectedS);
    return Date.now() < dueUnixMs ? CALM_MAX_AGE_MS : DUE_MAX_AGE_MS;
  }

  /** Returns the driver's window or the claim's copy of it, whichever is further. */
  async #readProgress(
    job: string,
    input: PlannedBroadcast,
    claim: JobResult | undefined,
    storedEnd: number | undefined,
  ): Promise<Live | undefined> {
    const copy = claim?.live ?? undefined;
    const hasVideoTasks = input.variants?.length || (input.hides_original && input.renditions);
    if (!hasVideoTasks && (input.rows_lookahead_s ?? null) === null) return copy;

    const last = this.#progress.last(job);
    const behind = storedEnd === undefined ? 1 : storedEnd - findEnd(last);
    const isDue = hasVideoTasks && !hasEnded(last) && behind > 0 && behind <= MAX_SEGMENTS_BEHIND;
    const window = await this.#progress.get(
      job,
      isDue ? DUE_MAX_AGE_MS : CALM_MAX_AGE_MS,
      async (last) => parseLive(await this.#store.read(this.#bucket, keys.window(job))) ?? last,
    );
    return window && findEnd(window) >= findEnd(copy) ? window : copy;
  }

  async #load(key: string, number: number): Promise<StoredSegment | null | undefined> {
    const head = await this.#store.readRange(this.#bucket, key, 0, MAX_SEGMENT_RECORD_BYTES);
    return head && parseSegment(head, number);
  }
}

/** An unknown segment between known ones is taken to last as long as the one before it. */
function fillHoles(entries: (WindowEntry | undefined)[]): WindowEntry[] {
  const filled: WindowEntry[] = [];
  for (const entry of entries.slice(0, entries.findLastIndex(Boolean) + 1)) {
    if (entry?.durationS === 0) break;
    const previous = filled.at(-1);
    if (entry) filled.push(entry);
    else if (previous) filled.push({ ...previous, number: previous.number + 1, stored: undefined });
  }
  return filled;
}

function parseLive(text: string | undefined): Live | undefined {
  try {
    return schemas.Live.parse(JSON.parse(text ?? ""));
  } catch {
    return undefined;
  }
}

/** Returns null for a damaged object. Workers write those of a transform. */
function parseSegment(head: Buffer, number: number): StoredSegment | null {
  const lineBytes = head.indexOf("\n") + 1;
  try {
    const record = schemas.Segment.parse(JSON.parse(head.toString("utf8", 0, lineBytes)));
    const { chunk: _chunk, task: _task, rows: _rows, ...segment } = record;
    for (const track of [segment.video, segment.audio]) {
      if (!track) continue;
      const hasBytes = track.bytes > 0 && track.init_bytes > 0;
      if (!hasBytes || track.init_bytes > MAX_INIT_BYTES || !isCodecName(track.codec)) return null;
      track.offset += lineBytes;
    }
    return segment.number === number && segment.duration_s >= 0 ? segment : null;
  } catch {
    return null;
  }
}
