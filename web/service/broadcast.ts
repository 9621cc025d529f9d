// The playlists of a broadcast, from the segments that the driver lists (docs/internals/live.md).
// The names are those of pipeline/media: `hls::live` and `Rendition::segment_artifact`.

import { namesOnlyArtifacts } from "./preview.ts";
import { LIVE_PREFIX, LIVE_TARGET_DURATION_S } from "./records.ts";
import type { Live } from "./records.ts";

const VARIANT = new RegExp(String.raw`^#EXT-X-STREAM-INF:.*\n${LIVE_PREFIX}-v(\d+)\.m3u8\n`, "gm");
const MEDIA_PLAYLIST = new RegExp(String.raw`^${LIVE_PREFIX}-([va])(\d)\.m3u8$`);

export function hasEnded(live: Live): boolean {
  return live.segments.at(-1)?.video_s === 0;
}

/** The stored master playlist without the sizes that are dropped. */
export function masterOf(stored: string, live: Live): string | undefined {
  if (!stored.split(/\r\n|\r|\n/).every(namesOnlyArtifacts)) return undefined;
  return stored.replace(VARIANT, (variant, number) =>
    Number(number) < live.dropped_renditions ? "" : variant,
  );
}

/** Undefined if `name` is no playlist, or that of a dropped size. Then a player takes another. */
export function mediaPlaylist(name: string, live: Live): string | undefined {
  const [, kind, number] = MEDIA_PLAYLIST.exec(name) ?? [];
  if (!kind || (kind === "v" && Number(number) < live.dropped_renditions)) return undefined;
  const [rendition, first] = [kind + number, Number(live.first)];
  const segments = live.segments.flatMap((durations, index) => {
    const seconds = Number(kind === "v" ? durations.video_s : durations.audio_s);
    const artifact = `${LIVE_PREFIX}-${rendition}-${first + index}.m4s`;
    return seconds ? [`#EXTINF:${seconds.toFixed(5)},`, artifact] : [];
  });
  return [
    "#EXTM3U",
    "#EXT-X-VERSION:7",
    `#EXT-X-TARGETDURATION:${LIVE_TARGET_DURATION_S}`,
    `#EXT-X-MEDIA-SEQUENCE:${first}`,
    `#EXT-X-MAP:URI="${rendition}.mp4"`,
    ...segments,
    ...(hasEnded(live) ? ["#EXT-X-ENDLIST"] : []),
    "",
  ].join("\n");
}
