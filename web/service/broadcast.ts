// The playlists of a broadcast, from the segments that the driver lists (docs/internals/live.md).
// The names are those of pipeline/media: `hls::live` and `Rendition::segment_artifact`.

import { namesOnlyArtifacts } from "./preview.ts";
import type { Live } from "./records.ts";

export const MASTER = "live.m3u8";
/** No segment is longer: see `RANGE_S` in pipeline/media/src/live.rs. */
const TARGET_DURATION_S = 3;

export function hasEnded(live: Live): boolean {
  return live.segments.at(-1)?.video_s === 0;
}

/** The stored master playlist without the sizes that are dropped. */
export function masterOf(stored: string, { dropped }: Live): string | undefined {
  if (!stored.split(/\r\n|\r|\n/).every(namesOnlyArtifacts)) return undefined;
  return stored.replace(/^#EXT-X-STREAM-INF:.*\nlive-v(\d+)\.m3u8\n/gm, (variant, number) =>
    Number(number) < dropped ? "" : variant,
  );
}

/** Undefined if `name` is no playlist, or that of a dropped size. Then a player takes another. */
export function mediaPlaylist(name: string, live: Live): string | undefined {
  const [, kind, number] = /^live-([va])(\d)\.m3u8$/.exec(name) ?? [];
  if (!kind || (kind === "v" && Number(number) < live.dropped)) return undefined;
  const [rendition, first] = [kind + number, Number(live.first)];
  const segments = live.segments.flatMap((durations, index) => {
    const seconds = Number(kind === "v" ? durations.video_s : durations.audio_s);
    const artifact = `live-${rendition}-${first + index}.m4s`;
    return seconds ? [`#EXTINF:${seconds.toFixed(5)},`, artifact] : [];
  });
  return [
    "#EXTM3U",
    "#EXT-X-VERSION:7",
    `#EXT-X-TARGETDURATION:${TARGET_DURATION_S}`,
    `#EXT-X-MEDIA-SEQUENCE:${first}`,
    `#EXT-X-MAP:URI="${rendition}.mp4"`,
    ...segments,
    ...(hasEnded(live) ? ["#EXT-X-ENDLIST"] : []),
    "",
  ].join("\n");
}
