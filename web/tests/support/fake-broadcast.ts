// Stands in for a broadcast whose recipe has rows, by writing its records and files.

import { computeBroadcastJobId } from "../../service/ids.ts";
import { keys } from "../../service/records.ts";
import type { Live } from "../../service/records.ts";
import { closeJob } from "./fake-pipeline.ts";
import { DURATION_S, previewFiles } from "./fixtures.ts";
import { buckets } from "./harness.ts";
import type { Harness } from "./harness.ts";

export const ROWS_NAME = "rows.jsonl";

const SEGMENT_S = 2;
const MASTER_PLAYLIST =
  '#EXTM3U\n#EXT-X-STREAM-INF:BANDWIDTH=90000,CODECS="avc1.42c01e"\nlive-v0.m3u8\n';

/** Writes rows as a function's runner does, with `time_s` first and a space after it. */
export function formatRows(rows: { time_s: number; [field: string]: unknown }[]): string {
  return rows.map((row) => `${JSON.stringify(row).replace(":", ": ")}\n`).join("");
}

/** Submits a broadcast, and returns functions that play the later steps of its job. */
export async function submitBroadcast(harness: Harness, title: string, owner: string) {
  const put = (key: string, content: string | Buffer) => harness.put(buckets.results, key, content);
  const broadcast = { owner, stream: "0123456789ab", title, started_unix_ms: Date.now() };
  const job = computeBroadcastJobId(broadcast);
  const writeRecord = (key: string, value: object) => put(key, JSON.stringify({ job, ...value }));

  const submitted_unix_ms = broadcast.started_unix_ms;
  await writeRecord(keys.submitted(job), { ...broadcast, recipe: "own", submitted_unix_ms });
  await put(keys.open(job), "");

  return {
    id: job,
    plan: () => {
      const input = { stream: broadcast.stream, renditions: 1 };
      const outputs = [{ name: ROWS_NAME, kind: "rows" }];
      return writeRecord(keys.plan(job), { owner, input, spec: {}, outputs });
    },
    /** Stores the video from this segment on. */
    storeVideo: async (first: number) => {
      const files = previewFiles();
      await put(keys.artifact(job, "live.m3u8"), MASTER_PLAYLIST);
      await put(keys.artifact(job, "v0.mp4"), files["video.mp4"]!);
      for (let number = first; number < DURATION_S / SEGMENT_S; number++) {
        await put(keys.artifact(job, `live-v0-${number}.m4s`), files[`video-${number}.m4s`]!);
      }
    },
    /** Reports that the video from this segment on can be played, and how late its rows are. */
    report: (first: number, lag_s: number) => {
      const length = DURATION_S / SEGMENT_S - first;
      const segments = Array.from({ length }, () => ({ video_s: SEGMENT_S, audio_s: 0 }));
      const end_s = DURATION_S - lag_s;
      const rows = { end: Math.floor(end_s / SEGMENT_S), end_s, lag_s };
      const live: Live = { first, segments, dropped_renditions: 0, notes: [], rows };
      return writeRecord(keys.result(job), { state: "processing", generation: 1, live });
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
