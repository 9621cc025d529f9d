// HLS and DASH in other people's players. players-slow.test.ts has further kinds of videos.

import { test } from "node:test";
import { audio, checkPlayers, video } from "./support/players.ts";

test("a video whose audio ends early plays to its end, with its subtitles", () =>
  checkPlayers({
    name: "short-audio.mkv",
    ffmpeg: [...video(60), ...audio(3), "-i", "cue.srt", "-c:a", "aac"],
    durationS: 60,
    hasCue: true,
  }));
