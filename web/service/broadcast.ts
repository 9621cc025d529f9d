// Builds the playlists of a broadcast from the segments that the driver lists
// (docs/internals/live.md). The file names must match those of pipeline/media/src/package.

import { namesOnlyArtifacts } from "./preview.ts";
import { LIVE_PREFIX, LIVE_TARGET_DURATION_S } from "./records.ts";
import type { Live } from "./records.ts";

const VARIANT = new RegExp(String.raw`^#EXT-X-STREAM-INF:.*\n${LIVE_PREFIX}-v(\d+)\.m3u8\n`, "gm");
const MEDIA_PLAYLIST = new RegExp(String.raw`^${LIVE_PREFIX}-([va])(\d)\.m3u8$`);

/** The last segment of a broadcast is the only one without video. */
export function hasEnded(live: Live): boolean {
  return live.segments.at(-1)?.video_s === 0;
}

/** Removes the dropped renditions. Returns undefined if the playlist refers to foreign files. */
export function filterMasterPlaylist(stored: string, live: Live): string | undefined {
  if (!stored.split(/\r\n|\r|\n/).every(namesOnlyArtifacts)) return undefined;
  return stored.replace(VARIANT, (variant, number) =>
    Number(number) < live.dropped_renditions ? "" : variant,
  );
}

/**
 * Returns undefined for an unknown or dropped rendition, so that the player switches to another.
 */
export function buildMediaPlaylist(name: string, live: Live): string | undefined {
  const [, kind, number] = MEDIA_PLAYLIST.exec(name) ?? [];
  if (!kind || (kind === "v" && Number(number) < live.dropped_renditions)) return undefined;
  const rendition = kind + number;
  const first = Number(live.first);
  const segments = live.segments.flatMap((durations, index) => {
    const seconds = Number(kind === "v" ? durations.video_s : durations.audio_s);
    const uri = `${LIVE_PREFIX}-${rendition}-${first + index}.m4s`;
    return seconds ? [`#EXTINF:${seconds.toFixed(5)},`, uri] : [];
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
