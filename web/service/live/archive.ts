// Reads the parts in which a broadcast is archived (docs/internals/live.md).
// tests/cases/archive.json keeps the search in step with that of Rust.

import { ReadCache } from "../common/read-cache.ts";
import { isArtifactName } from "../storage/artifact-names.ts";
import { schemas } from "../storage/record-store.ts";
import { keys } from "../storage/records.ts";
import type { ArchiveEnds, ArchivePart, ArchivePosition, Interval } from "../storage/records.ts";
import type { Store } from "../storage/s3.ts";

export type TrackKind = "video" | "audio";
export type Series = keyof ArchiveEnds;

export const EMPTY_SERIES: ArchivePosition = {
  part: 0,
  segment: 0,
  time_s: 0,
  unix_ms: 0,
  bytes: [],
};

/** A part never changes, but it expires. */
const PART_MAX_AGE_MS = 60_000;
/** A part that is missing may be about to be written. */
const MISSING_MAX_AGE_MS = 1000;
const CACHED_PARTS = 2000;
/** So many adjacent indexes can be missing or damaged without hiding other parts. */
const MAX_MISSING_PARTS = 2;

/** One series of a broadcast's archive, and where it ends. */
export interface Archive {
  job: string;
  series: Series;
  end: ArchivePosition;
}

export interface LocatedPart extends ArchivePart {
  job: string;
}

/** Formats the number of a part or a segment for its key. */
export const formatNumber = (number: number) => String(number).padStart(9, "0");

/** Workers can write a codec's name, which becomes part of a playlist. */
export const isCodecName = (name?: string | null) => /^[\w.-]{0,64}$/.test(name ?? "");

/** Finds the first number from `first` on that does not exist, in logarithmic time. */
export async function searchEnd(first: number, exists: (number: number) => Promise<boolean>) {
  let low = first;
  let high = first;
  while (await exists(high)) {
    low = high + 1;
    high = low + (high - first);
  }

  while (low < high) {
    const middle = Math.floor((low + high) / 2);
    if (await exists(middle)) low = middle + 1;
    else high = middle;
  }
  return low;
}

export class Parts {
  readonly #store: Store;
  readonly #bucket: string;
  readonly #cache = new ReadCache<ArchivePart | undefined>(CACHED_PARTS);

  constructor(store: Store, resultsBucket: string) {
    this.#store = store;
    this.#bucket = resultsBucket;
  }

  /** Adds the parts that live ingest has written since the job's result. */
  async extend(archive: Archive): Promise<Archive> {
    const endless = { ...archive, end: { ...archive.end, part: Infinity } };
    const exists = async (number: number) => Boolean(await this.#readNext(endless, number));
    const count = await searchEnd(archive.end.part, exists);
    const last = count > archive.end.part ? await this.#read(endless, count - 1) : undefined;
    return last ? { ...archive, end: last.end } : archive;
  }

  /** Finds the first intact part that has not expired and for which `isBefore` is false. */
  async find(archive: Archive, isBefore: (end: ArchivePosition) => boolean) {
    if (isBefore(archive.end)) return undefined;

    let low = 0;
    let high = archive.end.part;
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      const part = await this.#readNext(archive, middle);
      // More missing parts than damage explains have expired, and so have all before them.
      const isTooEarly = part ? isBefore(part.end) : middle + MAX_MISSING_PARTS < archive.end.part;
      if (isTooEarly) low = middle + 1;
      else high = middle;
    }
    return this.#readNext(archive, low);
  }

  /** Reads the parts that overlap an interval, and the one before if its last GOP reaches in. */
  async list(archive: Archive, interval: Interval): Promise<LocatedPart[]> {
    const parts: LocatedPart[] = [];
    let part = await this.find(archive, (end) => end.unix_ms <= interval.from_unix_ms);
    let number = part?.start.part ?? 0;
    if (number > 0 && part?.video?.segments[0]?.place?.is_independent === false) {
      const previous = await this.#read(archive, number - 1);
      if (previous?.video) parts.push({ ...previous, job: archive.job });
    }

    while (part && part.start_unix_ms < interval.to_unix_ms) {
      parts.push({ ...part, job: archive.job });
      number = Math.max(number + 1, part.end.part);
      part = await this.#readNext(archive, number);
    }
    return parts;
  }

  /** Returns about how many bytes of video the archive has for an interval. */
  async measure(archive: Archive, interval: Interval): Promise<number> {
    const first = await this.find(archive, (end) => end.unix_ms <= interval.from_unix_ms);
    if (!first || first.start_unix_ms >= interval.to_unix_ms) return 0;

    const last = await this.find(archive, (end) => end.unix_ms < interval.to_unix_ms);
    const endBytes = (last ?? archive).end.bytes[0] ?? 0;
    return Math.max(0, endBytes - (first.start.bytes[0] ?? 0));
  }

  /** Reads this part, or else one of the next, so that damaged indexes end no reader. */
  async #readNext(archive: Archive, number: number): Promise<ArchivePart | undefined> {
    for (let skipped = 0; skipped <= MAX_MISSING_PARTS; skipped++) {
      const part = await this.#read(archive, number + skipped);
      if (part) return part;
    }
    return undefined;
  }

  async #read({ job, series, end }: Archive, number: number): Promise<ArchivePart | undefined> {
    if (number >= end.part) return undefined;
    const key = keys.archive_part(job, series, formatNumber(number));
    const maxAgeMs = this.#cache.last(key) ? PART_MAX_AGE_MS : MISSING_MAX_AGE_MS;
    return this.#cache.get(key, maxAgeMs, async () =>
      parsePart(await this.#store.read(this.#bucket, key)),
    );
  }
}

/** Workers write the indexes, so a stem must not lead to another directory or host. */
function parsePart(text: string | undefined): ArchivePart | undefined {
  try {
    const part = schemas.ArchivePart.parse(JSON.parse(text ?? ""));
    const hasCodecNames = isCodecName(part.video?.codec) && isCodecName(part.audio?.codec);
    return isArtifactName(part.stem) && hasCodecNames ? part : undefined;
  } catch {
    return undefined;
  }
}
