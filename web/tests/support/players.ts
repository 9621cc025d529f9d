// Transcodes clips with vp-transcode, and plays the results in other people's players with their
// default settings. `make test` installs these from web/tests/players/.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { IncomingMessage, ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { after } from "node:test";
import { promisify } from "node:util";
import type { Page } from "playwright-core";
import { newPage, openBrowser } from "./browser.ts";
import { DEADLINE_MS } from "./deadline.ts";

const ROOT = path.resolve(import.meta.dirname, "../../..");
const TRANSCODER = path.join(process.env["VP_BIN"] ?? path.join(ROOT, "bin"), "vp-transcode");
const SCRIPTS = {
  "hls.js": "web/node_modules/hls.js/dist/hls.min.js",
  "Shaka Player": "build/players/node_modules/shaka-player/dist/shaka-player.compiled.js",
  "Video.js": "build/players/node_modules/video.js/dist/video.min.js",
  "dash.js": "build/players/node_modules/dashjs/dist/modern/umd/dash.all.min.js",
};
type Player = keyof typeof SCRIPTS;

const PLAYS: [Player, string][] = [
  ["hls.js", "hls.m3u8"],
  ["Shaka Player", "hls.m3u8"],
  ["Video.js", "hls.m3u8"],
  ["Shaka Player", "hls.mpd"],
  ["dash.js", "hls.mpd"],
];
/** HLS players count from the first DTS, which is two frames early. Short gaps also remain. */
const TOLERANCE_S = 0.35;

export interface Clip {
  /** The file name, whose extension decides whether a long clip is chunked. */
  name: string;
  /** The arguments with which ffmpeg makes it. They can read `cue.srt`, which has a cue at 1 s. */
  ffmpeg: string[];
  durationS: number;
  recipe?: string;
  hasCue?: boolean;
  /** Options that replace the usual ones of x264. */
  x264?: string[];
  /** What the job must say about its tracks. */
  decisions?: RegExp[];
}

export const video = (seconds: number, rate = 10) =>
  lavfi(`testsrc2=size=128x72:rate=${rate}:duration=${seconds}`);
export const audio = (seconds: number) => lavfi(`sine=sample_rate=16000:duration=${seconds}`);
export const lavfi = (source: string) => ["-f", "lavfi", "-i", source];

const directory = mkdtempSync(path.join(tmpdir(), "vp-players-"));
writeFileSync(path.join(directory, "cue.srt"), "1\n00:00:01,000 --> 00:00:03,000\nHello\n");
const server = createServer(serve).listen(0, "127.0.0.1");
await once(server, "listening");
const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
const browser = await openBrowser();

after(async () => {
  await browser.close();
  server.close();
  rmSync(directory, { recursive: true });
});

function serve(request: IncomingMessage, response: ServerResponse): unknown {
  if (request.url === "/") {
    return response.setHeader("content-type", "text/html").end("<video muted></video>");
  }
  const file = path.join(directory, request.url ?? "");
  if (!existsSync(file)) return response.writeHead(404).end();

  const content = readFileSync(file);
  const range = /(\d+)-(\d+)/.exec(request.headers.range ?? "");
  if (!range) return response.end(content);
  response.writeHead(206, { "content-range": `bytes ${range[0]}/${content.length}` });
  return response.end(content.subarray(Number(range[1]), Number(range[2]) + 1));
}

/** Asserts that each player plays the clip's HLS or DASH to its end. */
export async function checkPlayers(clip: Clip): Promise<void> {
  const run = (binary: string, args: string[]) =>
    promisify(execFile)(binary, args, { cwd: directory, timeout: DEADLINE_MS });
  const output = `${clip.name}-output`;
  const h264 = ["-c:v", "libx264", "-preset", "ultrafast", "-pix_fmt", "yuv420p", "-g", "20"];
  h264.push(...(clip.x264 ?? []));
  await run("ffmpeg", ["-nostdin", "-v", "error", ...clip.ffmpeg, ...h264, clip.name]);
  const options = ["--recipe", clip.recipe ?? "hls", "--output", output, "--json"];
  const { stdout } = await run(TRANSCODER, ["run", clip.name, ...options]);
  for (const decision of clip.decisions ?? []) assert.match(stdout, decision);

  const faults = await Promise.all(
    PLAYS.map(async ([player, manifest]) => {
      const page = await newPage(browser);
      await page.goto(origin);
      await page.addScriptTag({ path: path.join(ROOT, SCRIPTS[player]) });
      await holdSubtitlesUntilPlayback(page);
      const url = `${origin}/${output}/${manifest}`;
      const seen = await page.evaluate(play, { player, url, clip, deadlineMs: DEADLINE_MS });
      await page.close();

      const isAtEnd = seen.hasEnded && Math.abs(seen.timeS - clip.durationS) < TOLERANCE_S;
      const isCueRight = !clip.hasCue || Math.abs((seen.cueS ?? 0) - 1) < TOLERANCE_S;
      const isRight = isAtEnd && isCueRight && seen.frames > 0;
      return isRight ? [] : [`${player} with ${manifest}: ${JSON.stringify(seen)}`];
    }),
  );
  assert.deepEqual(faults.flat(), []);
}

/** On a real network, subtitles often arrive after the first frames, and must not be lost then. */
async function holdSubtitlesUntilPlayback(page: Page): Promise<void> {
  await page.route("**/*.vtt", async (route) => {
    await page.waitForFunction(() => document.querySelector("video")!.currentTime > 0.5);
    await route.continue();
  });
}

/** Runs in the browser. It plays the first seconds and the cue, and then skips to the end. */
async function play(options: { player: Player; url: string; clip: Clip; deadlineMs: number }) {
  const { player, url, clip, deadlineMs } = options;
  const OPENING_S = 5;
  const ENDING_S = 2;
  const SPEED = 2;

  // The players come from script tags, and so have no types.
  const { Hls, shaka, videojs, dashjs } = globalThis as Record<string, any>;
  const element = document.querySelector("video")!;
  let textTracks: ArrayLike<TextTrack> = element.textTracks;
  if (player === "hls.js") {
    const hls = new Hls();
    hls.loadSource(url);
    hls.attachMedia(element);
  } else if (player === "Shaka Player") {
    const shakaPlayer = new shaka.Player();
    await shakaPlayer.attach(element);
    await shakaPlayer.load(url);
    for (const track of shakaPlayer.getTextTracks()) shakaPlayer.selectTextTrack(track);
  } else if (player === "Video.js") {
    const videoJs = videojs(element);
    videoJs.src({ src: url, type: "application/x-mpegURL" });
    textTracks = videoJs.textTracks();
  } else {
    dashjs.MediaPlayer().create().initialize(element, url, false);
  }

  let cueS: number | undefined;
  const deadline = Date.now() + deadlineMs;
  while (!element.ended && !element.error && Date.now() < deadline) {
    if (element.paused && element.readyState) {
      element.playbackRate = SPEED;
      element.play().catch(() => undefined);
    }
    const awaitsCue = clip.hasCue && cueS === undefined;
    const isPastOpening = element.currentTime > OPENING_S && !awaitsCue;
    if (isPastOpening && element.currentTime < clip.durationS - 2 * ENDING_S) {
      element.currentTime = clip.durationS - ENDING_S;
    }
    for (const track of Array.from(textTracks).filter(({ kind }) => kind === "subtitles")) {
      if (track.mode === "disabled") track.mode = "showing";
      cueS ??= track.cues?.[0]?.startTime;
    }
    await new Promise((resolve) => setTimeout(resolve, 100));
  }

  const frames = element.getVideoPlaybackQuality().totalVideoFrames;
  const error = element.error?.message;
  return { hasEnded: element.ended, timeS: element.currentTime, frames, cueS, error };
}
