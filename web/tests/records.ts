// Writes what the pipeline writes while it processes a video (docs/contracts.md §5): records, and
// real media files.

import { execFileSync } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { encodedName, jobId, keyName } from "../service/ids.ts";
import { buckets } from "./stand.ts";
import type { Stand } from "./stand.ts";

const SEGMENTS = 24;
const SECONDS = 48;
const PICTURES = "testsrc2=s=320x180:r=5:d=";
const SOUND = `sine=frequency=440:duration=${SECONDS}`;
const H264 = "-c:v libx264 -preset ultrafast -crf 35 -pix_fmt yuv420p -g 20";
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
  outputs: { kind: string; name: string; [setting: string]: unknown }[];
  files: Record<string, Buffer>;
}

/** Runs ffmpeg in an empty folder and returns the files that it makes. */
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

/** As `pipeline/stream/vpstream/playlists.py` writes it. */
export function hls(): Made {
  const single =
    "-f hls -hls_time 4 -hls_playlist_type vod -hls_segment_type fmp4 -hls_flags single_file";
  const files = ffmpeg(
    `${PICTURES}${SECONDS} ${H264} ${single} hls-360p.m3u8`,
    `${SOUND} -c:a aac ${single} hls-sound.m3u8`,
  );
  const master = `#EXTM3U
#EXT-X-VERSION:7
#EXT-X-MEDIA:TYPE=AUDIO,GROUP-ID="sound",NAME="mono",DEFAULT=YES,AUTOSELECT=YES,URI="hls-sound.m3u8"
#EXT-X-STREAM-INF:BANDWIDTH=900000,RESOLUTION=320x180,CODECS="avc1.42c01e,mp4a.40.2",AUDIO="sound"
hls-360p.m3u8
`;
  const outputs = [{ kind: "hls", name: "hls.m3u8" }];
  return { outputs, files: { "hls.m3u8": Buffer.from(master), ...files } };
}

/** A recipe with one MP4 file and no picture. It is black at first, then red. */
export function plain(settings: { seconds?: number } = {}): Made {
  const files = ffmpeg(`color=red:s=320x180:r=5:d=6 -vf fade=in:st=0.5:d=0.5 ${H264} plain.mp4`);
  return { outputs: [{ kind: "transcode", name: "plain.mp4", ...settings }], files };
}

export function sound(): Made {
  const files = ffmpeg(`${SOUND} -c:a aac audio.m4a`);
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

let segment: Buffer | undefined;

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
  const id = jobId(buckets.uploads, key, etag, "web");
  const facts = { frames: SECONDS * 5, duration_s: SECONDS };
  const record = (file: string, value: object) =>
    on.put(buckets.results, `jobs/${id}/${file}.json`, JSON.stringify({ job: id, ...value }));
  const end = async (result: object) => {
    await record("result", { generation: 1, ...result });
    await record("closed", { generation: 1, ...result, closed_unix_ms: submitted + 108_000 });
  };
  await record("submitted", { ...upload, submitted_unix_ms: submitted });
  return {
    id,
    key,
    plan: async () => {
      const segments = Array.from({ length: SEGMENTS }, (_, index) => ({ index }));
      const recipe = { name: "web", outputs };
      await record("plan", { version: 1, recipe, video: facts, segments });
      await record("result", { state: "processing", generation: 1 });
    },
    segment: async (index: number) => {
      const folder = `work/${id}/out/${String(index).padStart(5, "0")}`;
      segment ??= ffmpeg(`${PICTURES}2 ${H264} segment.mp4`)["segment.mp4"] as Buffer;
      await on.put(buckets.results, `${folder}/contact-sheet.jpg`, "");
      await on.put(buckets.results, `${folder}/360p.mp4`, segment);
    },
    /** Null: it makes progress again. */
    stall: (reason: string | null) =>
      record("result", { state: "processing", generation: 1, reason }),
    finish: async (warning: string | null = null) => {
      const results: object[] = [];
      for (const [name, content] of Object.entries(files)) {
        const key = `results/${id}/${name}`;
        await on.put(buckets.results, key, content);
        const content_type = TYPES[path.extname(name)];
        results.push({ name, key, bytes: content.length, sha256: "", content_type });
      }
      await end({ state: "done", reason: warning, outputs: results, video: facts });
    },
    fail: (reason: string) => end({ state: "failed", reason, outputs: [] }),
  };
}
