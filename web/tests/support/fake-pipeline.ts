// Writes what the pipeline writes while it processes a video (docs/reference/storage.md): records,
// and real media files.

import { execFileSync } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { encodedName, jobId, keyName } from "../../service/ids.ts";
import { outputSizePrefix, markersOf } from "../../service/markers.ts";
import { keys } from "../../service/records.ts";
import type { JobResult, Output, PlannedOutput } from "../../service/records.ts";
import { buckets } from "./harness.ts";
import type { Stand } from "./harness.ts";

const SEGMENTS = 24;
const SECONDS = 48;
const PICTURES = "testsrc2=s=320x180:r=5:d=";
const AUDIO = `sine=frequency=440:sample_rate=16000:duration=${SECONDS}`;
const H264 = "-c:v libx264 -preset ultrafast -crf 35 -pix_fmt yuv420p -g 20";
const AAC = "-c:a aac -aac_coder fast -b:a 16k";
const SHEET = { kind: "contact_sheet", name: "contact-sheet.jpg", columns: 4, rows: 4 };
const TYPES: Record<string, string> = {
  ".mp4": "video/mp4",
  ".m4a": "audio/mp4",
  ".m4s": "video/mp4",
  ".jpg": "image/jpeg",
  ".m3u8": "application/vnd.apple.mpegurl",
  ".vtt": "text/vtt",
};

/** What a recipe makes of a video. */
interface Made {
  /** As in the plan. */
  outputs: PlannedOutput[];
  files: Record<string, Buffer>;
}

/** Runs ffmpeg in an empty directory and returns the files that it makes. */
function ffmpeg(...commands: string[]): Record<string, Buffer> {
  const cwd = mkdtempSync(path.join(tmpdir(), "vp-media-"));
  for (const command of commands)
    execFileSync("ffmpeg", ["-v", "error", "-f", "lavfi", "-i", ...command.split(" ")], { cwd });
  const files = readdirSync(cwd).map((name) => [name, readFileSync(path.join(cwd, name))] as const);
  rmSync(cwd, { recursive: true });
  return Object.fromEntries(files);
}

let small: Made | undefined;

function makeSmall(): Made {
  const sheet = `-vf fps=16/${SECONDS},scale=160:90,tile=4x4:padding=4:margin=4 -frames:v 1`;
  const files = ffmpeg(
    `${PICTURES}${SECONDS} ${H264} -movflags +faststart 360p.mp4`,
    `${PICTURES}${SECONDS} ${sheet} ${SHEET.name}`,
  );
  return { outputs: [{ kind: "transcode", name: "360p.mp4" }, SHEET], files };
}

const FMP4 = "-f hls -hls_segment_type fmp4";
const VARIANT = '#EXT-X-STREAM-INF:BANDWIDTH=90000,CODECS="avc1.42c01e,mp4a.40.2",AUDIO="AUDIO"';
const rendition = (type: string, name: string, uri: string, more = "") =>
  `#EXT-X-MEDIA:TYPE=${type},GROUP-ID="${type}",NAME="${name}",URI="${uri}"${more}`;
const playlist = (...lines: string[]) => Buffer.from(["#EXTM3U", ...lines, ""].join("\n"));

let ladder: Made | undefined;

/** It has two audio tracks and subtitles. */
export const hls = (): Made => (ladder ??= makeHls());

function makeHls(): Made {
  const single = `${FMP4} -hls_time 4 -hls_playlist_type vod -hls_flags single_file`;
  const files = ffmpeg(
    `${PICTURES}${SECONDS} ${H264} ${single} hls-360p.m3u8`,
    ...["en", "de"].map((language) => `${AUDIO} ${AAC} ${single} hls-${language}.m3u8`),
  );
  files["hls.m3u8"] = playlist(
    rendition("AUDIO", "English", "hls-en.m3u8", ",DEFAULT=YES"),
    rendition("AUDIO", "Deutsch", "hls-de.m3u8"),
    rendition("SUBTITLES", "Dansk", "hls-da.m3u8"),
    `${VARIANT},SUBTITLES="SUBTITLES"`,
    "hls-360p.m3u8",
  );
  const only = [`#EXT-X-TARGETDURATION:${SECONDS}`, `#EXTINF:${SECONDS},`, "hls-da.vtt"];
  files["hls-da.m3u8"] = playlist(...only, "#EXT-X-ENDLIST");
  files["hls-da.vtt"] = Buffer.from(`WEBVTT\n\n00:00.000 --> 00:${SECONDS}.000\nHej\n`);
  return { outputs: [{ kind: "hls", name: "hls.m3u8" }], files };
}

const CAPTIONS = "captions.vtt";

export function withCaptions({ outputs, files }: Made = (small ??= makeSmall())): Made {
  const text = Buffer.from(`WEBVTT\nLanguage: de\n\n00:00.000 --> 00:${SECONDS}.000\nHallo\n`);
  return {
    outputs: [...outputs, { kind: "captions", name: CAPTIONS }],
    files: { ...files, [CAPTIONS]: text },
  };
}

let artifacts: Record<string, Buffer> | undefined;

/** The preview: segments of 2 s with time stamps from 10 s, and a larger target duration. */
function makeArtifacts(): Record<string, Buffer> {
  const options = (name: string) =>
    `-output_ts_offset 10 ${FMP4} -hls_time 2 -hls_playlist_type event ` +
    `-hls_segment_options movflags=+frag_discont:use_editlist=0:avoid_negative_ts=disabled ` +
    `-hls_fmp4_init_filename ${name}.mp4 -hls_segment_filename ${name}-%d.m4s ${name}.m3u8`;
  const files = ffmpeg(
    `${PICTURES}${SECONDS} ${H264} -g 10 ${options("video")}`,
    `${AUDIO} ${AAC} ${options("audio")}`,
  );
  for (const name of ["video.m3u8", "audio.m3u8"])
    files[name] = Buffer.from(String(files[name]).replace(/(?<=TARGETDURATION:)\d+/, "10"));
  const audio = rendition("AUDIO", "English", "audio.m3u8", ",DEFAULT=YES");
  return { ...files, "preview.m3u8": playlist(audio, VARIANT, "video.m3u8") };
}

/** A recipe with one MP4 file and no picture. It is black at first, then red. */
export function plain(kind = "transcode"): Made {
  const files = ffmpeg(`color=red:s=320x180:r=5:d=6 -vf fade=in:st=0.5:d=0.5 ${H264} plain.mp4`);
  return { outputs: [{ kind, name: "plain.mp4" }], files };
}

export function audio(): Made {
  const files = ffmpeg(`${AUDIO} ${AAC} audio.m4a`);
  return { outputs: [{ kind: "audio", name: "audio.m4a" }], files };
}

export function thumbnails(): Made {
  const sheet = "-vf fps=1/4,scale=160:90,tile=12x1 -frames:v 1 thumbnails-1.jpg";
  const files = ffmpeg(`${PICTURES}${SECONDS} ${sheet}`);
  const clock = (seconds: number) => `00:00:${String(seconds).padStart(2, "0")}.000`;
  const cues = Array.from({ length: 12 }, (_, at) => {
    const times = `${clock(4 * at)} --> ${clock(4 * at + 4)}`;
    return `${times}\nthumbnails-1.jpg#xywh=${160 * at},0,160,90\n`;
  });
  const text = Buffer.from(["WEBVTT\n", ...cues].join("\n"));
  const outputs = [{ kind: "thumbnails", name: "thumbnails.vtt" }];
  return { outputs, files: { "thumbnails.vtt": text, ...files } };
}

/** Uploads a video. Its functions write what the pipeline writes next. */
export async function video(
  on: Stand,
  name: string,
  submitted: number,
  owner = "shared",
  { outputs, files }: Made = (small ??= makeSmall()),
) {
  const key = `${owner}/${crypto.randomUUID()}/${keyName(name)}`;
  // What was uploaded does not matter here.
  const source = Object.values(files)[0] as Buffer;
  const Metadata = { "vp-name": encodedName(name), "vp-recipe": "web" };
  const etag = await on.put(buckets.uploads, key, source, { Metadata });
  const upload = { bucket: buckets.uploads, key, etag, size: source.length, recipe: "web" };
  const id = jobId(buckets.uploads, key, etag, upload);
  const facts = { frames: SECONDS * 5, duration_s: SECONDS };
  const record = (key: string, value: object) =>
    on.put(buckets.results, key, JSON.stringify({ job: id, ...value }));
  const report = (fields: Partial<JobResult>) =>
    record(keys.result(id), { state: "processing", generation: 1, ...fields });
  const end = async (result: Partial<JobResult>) => {
    await report(result);
    const bytes = (result.outputs ?? []).reduce((sum, output) => sum + output.bytes, 0);
    if (bytes) await on.put(buckets.results, outputSizePrefix(first) + bytes, "");
    await record(keys.closed(id), {
      generation: 1,
      ...result,
      closed_unix_ms: submitted + 108_000,
    });
    const work = await on.store.list(buckets.results, keys.work(id));
    await on.store.delete(buckets.results, [keys.open(id), ...work.map(({ key }) => key)]);
  };
  const first = { ...upload, job: id, submitted_unix_ms: submitted };
  await record(keys.submitted(id), first);
  for (const marker of markersOf(first)) await on.put(buckets.results, marker, "");
  const written = new Set<string>();
  const publish = async () => {
    const results: Output[] = [];
    for (const [name, content] of Object.entries(files)) {
      const key = keys.output(id, name);
      await on.put(buckets.results, key, content);
      const content_type = TYPES[path.extname(name)] ?? "";
      const language = name === CAPTIONS ? { language: "de" } : {};
      results.push({ name, key, bytes: content.length, sha256: "", content_type, ...language });
    }
    return results;
  };
  return {
    id,
    key,
    plan: async () => {
      await record(keys.plan(id), { outputs, duration_s: SECONDS });
      await report({ chunks: "0".repeat(SEGMENTS) });
    },
    /** The first `count` segments are done. */
    transcode: async (count: number) => {
      for (const [name, content] of Object.entries((artifacts ??= makeArtifacts()))) {
        if (written.has(name) || Number(/-(\d+)\.m4s$/.exec(name)?.[1]) >= count) continue;
        await on.put(buckets.results, keys.artifact(id, name), content);
        written.add(name);
      }
      const chunks = "1".repeat(count).padEnd(SEGMENTS, "0");
      await report({ chunks, playable_s: (count * SECONDS) / SEGMENTS });
    },
    report,
    /** Null: it makes progress again. */
    stall: (reason: string | null) => report({ reason }),
    /** Everything but the captions is done. */
    ready: async () => {
      const outputs = (await publish()).filter(({ name }) => name !== CAPTIONS);
      await report({ outputs, video: facts, progress: 0.5 });
    },
    finish: async (warning: string | null = null) =>
      end({ state: "done", reason: warning, outputs: await publish(), video: facts }),
    fail: (reason: string) => {
      const failed_attempts = [{ task: "whole", attempt: 2, worker: "i-7", reason: "no space" }];
      return end({ state: "failed", reason, outputs: [], failed_attempts });
    },
  };
}
