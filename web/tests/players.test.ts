// HLS and DASH in other people's players. players-slow.test.ts has further kinds of videos.

import { test } from "node:test";
import { audio, checkPlayers, lavfi, video } from "./support/players.ts";

test("a video whose audio ends early plays to its end, with its subtitles", () =>
  checkPlayers({
    name: "short-audio.mkv",
    ffmpeg: [...video(60), ...audio(3), "-i", "cue.srt", "-c:a", "aac"],
    durationS: 60,
    hasCue: true,
  }));

test("a copy plays and seeks", () =>
  checkPlayers({
    name: "copy.mp4",
    ffmpeg: [...video(30, 25), ...lavfi("sine=sample_rate=44100:duration=30")],
    x264: ["-preset", "medium", "-crf", "32", "-g", "75"],
    durationS: 30,
    decisions: [/72p is copied/, /the audio is copied/],
  }));

test("a video without its repeated frames plays and seeks", () =>
  checkPlayers({
    name: "slides.mkv",
    ffmpeg: [...lavfi("testsrc2=size=128x72:rate=1/3:duration=30,fps=30"), ...audio(30)],
    durationS: 30,
    decisions: [/frames are left out, because they repeat/],
  }));
