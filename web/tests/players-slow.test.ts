// Videos on which other people's players have stalled. An AVI is never chunked.

import { test } from "node:test";
import { audio, checkPlayers, lavfi, video } from "./support/players.ts";
import type { Clip } from "./support/players.ts";

const delay = (seconds: number) => ["-itsoffset", String(seconds)];
const KEEP_TIMES = ["-fps_mode", "passthrough", "-c:a", "aac"];
const THREE_INPUTS = ["-map", "0", "-map", "1", "-map", "2"];

const CLIPS: Clip[] = [
  { name: "short-video.mp4", ffmpeg: [...video(3), ...audio(60)], durationS: 60 },
  { name: "short-av1.mp4", ffmpeg: [...video(3), ...audio(40)], durationS: 40, recipe: "hls-av1" },
  // hls.js buffers up to 600 s of so small a video, so only a longer one shows its stall.
  // The AVI gets one more frame, because its audio begins with the delay of MP3.
  { name: "long-video.avi", ffmpeg: [...video(660, 2), ...audio(3)], durationS: 660.5 },
  {
    name: "short-first-of-two-audios.mp4",
    ffmpeg: [...video(40), ...audio(3), ...audio(50), ...THREE_INPUTS],
    durationS: 50,
  },
  {
    name: "late-video.mkv",
    ffmpeg: [...delay(20), ...video(20), ...audio(40), "-i", "cue.srt", ...KEEP_TIMES],
    durationS: 40,
    hasCue: true,
  },
  {
    name: "late-audio.mkv",
    ffmpeg: [...video(14), ...delay(10), ...audio(2), ...KEEP_TIMES],
    durationS: 14,
  },
  // The test skips the middle of a clip, so only these two play from padding into real media.
  {
    name: "slightly-late-video.mkv",
    ffmpeg: [...delay(3), ...video(3), ...audio(6), ...KEEP_TIMES],
    durationS: 6,
  },
  {
    name: "slightly-late-audio.mkv",
    ffmpeg: [...video(6), ...delay(3), ...audio(3), ...KEEP_TIMES],
    durationS: 6,
  },
  {
    name: "gaps-without-padding.mkv",
    ffmpeg: [...delay(0.16), ...video(3, 25), ...audio(3.3), ...KEEP_TIMES],
    durationS: 3.3,
  },
  { name: "tiny-audio.mp4", ffmpeg: [...video(4), ...audio(0.05)], durationS: 4 },
  { name: "tiny-video.mp4", ffmpeg: [...video(0.1), ...audio(4)], durationS: 4 },
  // These two are padded to a second.
  { name: "tiny.mp4", ffmpeg: [...video(0.3), ...audio(0.3)], durationS: 1 },
  { name: "one-frame.mp4", ffmpeg: [...video(0.04, 25), ...audio(0.04)], durationS: 1 },
  { name: "still-with-song.mp4", ffmpeg: [...video(1, 1), ...audio(60)], durationS: 60 },
  { name: "slide-show.mp4", ffmpeg: [...video(60, 0.05), ...audio(70)], durationS: 70 },
  {
    name: "copy-above-half-the-frames.mp4",
    ffmpeg: [...lavfi("testsrc2=size=854x480:rate=50:duration=18"), ...audio(18)],
    x264: ["-preset", "veryfast", "-crf", "26", "-g", "100"],
    durationS: 18,
    decisions: [/480p is copied/, /360p has 25 frames a second/],
  },
];

for (const clip of CLIPS) test(`${clip.name} plays to its end`, () => checkPlayers(clip));
