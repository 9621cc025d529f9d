// Stands in for a broadcast whose recipe has rows, by writing its records and files.

import { computeBroadcastJobId } from "../../service/storage/ids.ts";
import { EMPTY_SERIES, formatNumber } from "../../service/live/archive.ts";
import type { Series } from "../../service/live/archive.ts";
import { listMarkerKeys } from "../../service/storage/markers.ts";
import { keys } from "../../service/storage/records.ts";
import type {
  ArchiveEnds,
  ArchivePart,
  Live,
  PlannedBroadcast,
  Segment,
} from "../../service/storage/records.ts";
import { closeJob } from "./fake-pipeline.ts";
import { DURATION_S, previewFiles } from "./fixtures.ts";
import { buckets } from "./harness.ts";
import type { Harness } from "./harness.ts";

export const ROWS_NAME = "rows.jsonl";

export const STREAM = "0123456789ab";
/** What each part of video counts as. */
export const PART_BYTES = 1e9;

const SEGMENT_S = 2;

/** Builds the object of a segment. Its tracks are an initialization and a media segment each. */
export function buildSegment(
  fields: Partial<Segment> & { number: number },
  tracks: Partial<Record<"video" | "audio", [Buffer, Buffer]>>,
) {
  const record: Segment = {
    ...{ start_s: fields.number * SEGMENT_S, duration_s: SEGMENT_S, unix_ms: 0, format: 0 },
    ...{ frames: 10, report_bytes: 3, first_rendition: 1, notes: [], chunk: {} },
    ...{ is_playable: true, has_closed_captions: false, is_recorded: true, is_quota_low: false },
    ...fields,
  };
  const body: Buffer[] = [Buffer.from("{}\n")];
  for (const kind of ["video", "audio"] as const) {
    if (!tracks[kind]) continue;
    const [init, media] = tracks[kind];
    const place = {
      offset: Buffer.concat(body).length,
      init_bytes: init.length,
      bytes: media.length,
    };
    const format =
      kind === "video" ? { codec: "avc1.42c01e", width: 320, height: 180 } : { codec: "mp4a.40.2" };
    record[kind] = { ...format, ...place, ...fields[kind] };
    body.push(init, media);
  }

  const line = Buffer.from(`${JSON.stringify(record)}\n`);
  return { record, lineBytes: line.length, object: Buffer.concat([line, ...body]) };
}

/** Writes rows as a function's runner does, with `time_s` first and a space after it. */
export function formatRows(rows: { time_s: number; [field: string]: unknown }[]): string {
  return rows.map((row) => `${JSON.stringify(row).replace(":", ": ")}\n`).join("");
}

/** Beyond the end of the fixture, its last segment repeats with later timestamps. */
function readMediaSegment(kind: string, number: number): Buffer {
  const read = (number: number) => previewFiles()[`${kind}-${number}.m4s`]!;
  const last = DURATION_S / SEGMENT_S - 1;
  if (number <= last) return read(number);

  const findTime = (segment: Buffer) => segment.indexOf("tfdt") + 8;
  const readTime = (segment: Buffer) => segment.readBigUInt64BE(findTime(segment));
  const segment = Buffer.from(read(last));
  const step = readTime(segment) - readTime(read(last - 1));
  segment.writeBigUInt64BE(readTime(segment) + BigInt(number - last) * step, findTime(segment));
  return segment;
}

/** Submits a broadcast, and returns functions that play the later steps of its job. */
export async function submitBroadcast(
  harness: Harness,
  title: string,
  owner: string,
  started_unix_ms = Date.now(),
  stream = STREAM,
) {
  const put = (key: string, content: string | Buffer) => harness.put(buckets.results, key, content);
  const broadcast = { owner, stream, title, started_unix_ms };
  const job = computeBroadcastJobId(broadcast);
  const writeRecord = (key: string, value: object) => put(key, JSON.stringify({ job, ...value }));

  const submitted = { ...broadcast, job, recipe: "own", submitted_unix_ms: started_unix_ms };
  await writeRecord(keys.submitted(job), submitted);
  await Promise.all(listMarkerKeys(submitted).map((marker) => put(marker, "")));
  await harness.put(buckets.cluster, keys.newest_broadcast(owner, stream), JSON.stringify({ job }));

  const storeSegment = async (number: number, fields: Partial<Segment> = {}) => {
    const read = (kind: string): [Buffer, Buffer] => [
      previewFiles()[`${kind}.mp4`]!,
      readMediaSegment(kind, number),
    ];
    const tracks = fields.duration_s === 0 ? {} : { video: read("video"), audio: read("audio") };
    const unix_ms = started_unix_ms + 1000 * SEGMENT_S * number;
    const segment = buildSegment({ number, unix_ms, ...fields }, tracks);
    await put(keys.segment(job, formatNumber(number)), segment.object);
    return segment;
  };

  const archive: ArchiveEnds = { video: EMPTY_SERIES, rows: EMPTY_SERIES };
  const addPart = async (series: Series, segments: number, bytes: number, tracks = {}) => {
    const start = archive[series];
    const segment = start.segment + segments;
    const time_s = segment * SEGMENT_S;
    const unix_ms = started_unix_ms + 1000 * time_s;
    const total = (start.bytes[0] ?? 0) + bytes;
    const end = { part: start.part + 1, segment, time_s, unix_ms, bytes: [total] };

    const stem = formatNumber(start.part);
    const start_unix_ms = started_unix_ms + 1000 * start.time_s;
    const part: ArchivePart = { start, end, start_unix_ms, stem, ...tracks };
    await put(keys.archive_part(job, series, stem), JSON.stringify(part));
    archive[series] = end;
    return stem;
  };

  return {
    id: job,
    plan: (fields: Partial<PlannedBroadcast> = {}) => {
      const input = { stream, renditions: 1, target_s: 3, part_s: 60, ...fields };
      const outputs = [{ name: ROWS_NAME, kind: "rows" }];
      return writeRecord(keys.plan(job), { owner, input, spec: {}, outputs });
    },
    storeSegment,
    /** Stores the video from this segment on. */
    storeVideo: async (first: number) => {
      for (let number = first; number < DURATION_S / SEGMENT_S; number++)
        await storeSegment(number);
    },
    /** Reports the window from this segment on, and how late its rows are. */
    report: (first: number, lag_s: number, length = DURATION_S / SEGMENT_S - first) => {
      const segments = Array.from({ length }, () => ({ video_s: SEGMENT_S }));
      const end_s = DURATION_S - lag_s;
      const rows = { end: Math.floor(end_s / SEGMENT_S), end_s, lag_s };
      const live: Live = { first, segments, dropped_renditions: 0, notes: [], rows };
      return writeRecord(keys.result(job), { state: "processing", generation: 1, live, archive });
    },
    /** Archives the next segments with these rows. The next `report` or `close` announces that. */
    pack: async (count: number, rows: string, { isRecorded = true, lost = 0 } = {}) => {
      const numbers = Array.from({ length: count }, (_, index) => archive.video.segment + index);
      const stored = await Promise.all(numbers.slice(lost).map((number) => storeSegment(number)));
      const describeTrack = (kind: "video" | "audio") => ({
        init_bytes: stored[0]!.record[kind]!.init_bytes,
        codec: stored[0]!.record[kind]!.codec,
        segments: stored.map(({ record, lineBytes }) => {
          const { number, unix_ms, duration_s } = record;
          const { offset, init_bytes, bytes } = record[kind]!;
          const place = { number, offset: lineBytes + offset + init_bytes, is_independent: true };
          return { unix_ms, duration_s, bytes, place };
        }),
      });

      const tracks = { video: describeTrack("video"), audio: describeTrack("audio") };
      const stem = await addPart("video", count, PART_BYTES, isRecorded ? tracks : {});
      await addPart("rows", count, Buffer.byteLength(rows));
      await put(keys.archived_rows(job, `${stem}.${ROWS_NAME}`), rows);
    },
    /** Closes the job as that of a camera, which has only its archive. */
    close: async () => {
      const closed = { state: "done", generation: 1, closed_unix_ms: Date.now(), archive };
      await writeRecord(keys.closed(job), closed);
      await harness.store.delete(buckets.results, [keys.open(job)]);
    },
    addRows: (segment: number, text: string) =>
      put(keys.live_rows(job, ROWS_NAME, String(segment)), text),
    /** Deletes the marker and the segments' rows, as `publish` does once the job is closed. */
    deleteWork: async () => {
      const work = await harness.store.list(buckets.results, keys.work(job));
      await harness.store.delete(buckets.results, [keys.open(job), ...work.map(({ key }) => key)]);
    },
    /** Closes the job with this final file. */
    finish: async (text: string) => {
      const key = keys.output(job, ROWS_NAME);
      const bytes = Buffer.byteLength(text);
      await put(key, text);
      await closeJob(harness, job, "done", [{ name: ROWS_NAME, key, bytes }]);
    },
  };
}
