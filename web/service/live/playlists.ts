// Writes all playlists of streams, live and from the archive, and resolves the names in them.
// tests/playlists.test.ts checks them against RFC 8216. The names of the disposable renditions'
// files must match those of pipeline/media/src/package.

import { keys, LIVE_MASTER_PLAYLIST, LIVE_PREFIX, WINDOW_SEGMENTS } from "../storage/records.ts";
import type { ArchivedSegment, Interval } from "../storage/records.ts";
import { formatNumber } from "./archive.ts";
import type { LocatedPart, TrackKind } from "./archive.ts";
import { MAX_SEGMENTS_BEHIND } from "./window.ts";
import type { Window, WindowEntry } from "./window.ts";

export const ARCHIVE_MASTER_PLAYLIST = "archive.m3u8";

const RENDITIONS = { video: "v0", audio: "a0" } as const;
/** `guess_codec_name` in pipeline/media has the same guess for H.264. */
const DISPOSABLE_CODEC = "avc1.640028";

const MEDIA_PLAYLIST = new RegExp(String.raw`^${LIVE_PREFIX}-(?:a0|v(\d))\.m3u8$`);
const MEDIA_SEGMENT = new RegExp(String.raw`^${LIVE_PREFIX}-(v[1-9]-)?(\d{1,9})\.m4s$`);

/** One segment of a media playlist. */
interface Item {
  uri: string;
  durationS: number;
  /** Its discontinuity sequence number. */
  timeline: number;
  /** The attributes of its `EXT-X-MAP`. Without them, it is a gap. */
  map?: string | undefined;
  range?: string | undefined;
  unixMs?: number;
}

interface Variant {
  uri: string;
  bitsPerS: number;
  codecs: (string | null | undefined)[];
  width?: number | null | undefined;
  height?: number | null | undefined;
}

function writeMedia(header: string[], items: Item[], hasEnded: boolean, timeline: number): string {
  const lines = ["#EXTM3U", "#EXT-X-VERSION:7", ...header];
  let map: string | undefined;
  for (const item of items) {
    // A change within a missing segment counts too, because a segment's number must not change.
    const changes = Math.min(item.timeline - timeline, WINDOW_SEGMENTS);
    for (let count = 0; count < changes; count++) lines.push("#EXT-X-DISCONTINUITY");
    timeline = item.timeline;

    if (item.map && item.map !== map) lines.push(`#EXT-X-MAP:${item.map}`);
    map = item.map ?? map;
    if (item.unixMs) lines.push(`#EXT-X-PROGRAM-DATE-TIME:${new Date(item.unixMs).toISOString()}`);
    if (!item.map) lines.push("#EXT-X-GAP");
    lines.push(`#EXTINF:${item.durationS.toFixed(5)},`);
    if (item.range) lines.push(`#EXT-X-BYTERANGE:${item.range}`);
    lines.push(item.uri);
  }
  return [...lines, ...(hasEnded ? ["#EXT-X-ENDLIST"] : []), ""].join("\n");
}

/** `hasCaptions` is undefined if that is unknown. */
function writeMaster(variants: Variant[], audio?: Variant, hasCaptions?: boolean): string {
  const lines = ["#EXTM3U", "#EXT-X-VERSION:7"];
  if (audio) {
    const group = 'TYPE=AUDIO,GROUP-ID="audio",NAME="Audio",DEFAULT=YES,AUTOSELECT=YES';
    lines.push(`#EXT-X-MEDIA:${group},URI="${audio.uri}"`);
  }
  if (hasCaptions) {
    const group = 'TYPE=CLOSED-CAPTIONS,GROUP-ID="cc",NAME="Closed captions",AUTOSELECT=YES';
    lines.push(`#EXT-X-MEDIA:${group},INSTREAM-ID="CC1"`);
  }

  for (const { uri, bitsPerS, width, height, ...variant } of variants) {
    const codecs = [...new Set([...variant.codecs, ...(audio?.codecs ?? [])])];
    const attributes = [
      `BANDWIDTH=${Math.ceil(bitsPerS + (audio?.bitsPerS ?? 0))}`,
      codecs.every(Boolean) && `CODECS="${codecs.join(",")}"`,
      width && height && `RESOLUTION=${width}x${height}`,
      audio && 'AUDIO="audio"',
      hasCaptions !== undefined && `CLOSED-CAPTIONS=${hasCaptions ? '"cc"' : "NONE"}`,
    ];
    lines.push(`#EXT-X-STREAM-INF:${attributes.filter(Boolean).join(",")}`, uri);
  }
  return [...lines, ""].join("\n");
}

/** A segment counts as at least a second, because HLS takes no peak from a very short one. */
function measurePeak(segments: { bytes: number; duration_s: number }[]): number {
  const bitrates = segments.map(({ bytes, duration_s }) => (8 * bytes) / Math.max(1, duration_s));
  return Math.max(1, ...bitrates);
}

const findNewestVideo = ({ entries }: Window) =>
  entries.findLast(({ stored }) => stored?.video)?.stored;

const findNewestAudio = ({ entries }: Window) =>
  entries.findLast(({ stored }) => stored)?.stored?.audio;

function hasDisposable({ input }: Window, entry: WindowEntry, rendition: number): boolean {
  const hasInput = !input.hides_original || Boolean(entry.stored?.video);
  return hasInput && (entry.firstRendition ?? Infinity) <= rendition;
}

/** Lists the video renditions that browsers can play now. */
function listPlayable(window: Window): number[] {
  // A segment without frames has no task, so it says nothing about the workers.
  const newest = window.disposable?.entries.findLast(({ stored }) => !stored || stored.video);
  const disposable = (window.input.variants ?? [])
    .map((_, index) => index + 1)
    .filter((rendition) => newest && hasDisposable(window, newest, rendition));
  return findNewestVideo(window)?.is_playable ? [0, ...disposable] : disposable;
}

/** At the start it waits for a disposable rendition, if browsers cannot play what is sent. */
export function isPlayable(window: Window): boolean {
  const { input, entries } = window;
  if (!input.renditions || !entries.length) return false;
  const isStarting = entries.length <= MAX_SEGMENTS_BEHIND && Boolean(input.variants?.length);
  return !isStarting || listPlayable(window).length > 0;
}

/**
 * The names in the playlist begin with `prefix`. Returns undefined for a rendition that is not
 * offered now, so that the player switches to another.
 */
export function buildLivePlaylist(name: string, window: Window, prefix = ""): string | undefined {
  if (!window.entries.length) return undefined;
  const playable = window.isOver ? [] : listPlayable(window);
  const offered = playable.length ? playable : [0];
  if (name === LIVE_MASTER_PLAYLIST) return buildLiveMaster(window, offered, prefix);

  const match = MEDIA_PLAYLIST.exec(name);
  if (!match) return undefined;
  const kind = match[1] === undefined ? "audio" : "video";
  const rendition = Number(match[1] ?? 0);
  // A player that still loads a disposable rendition after the job must learn that it has ended.
  const served = window.isOver ? [0, ...listPlayable(window)] : offered;
  if (kind === "audio" ? !findNewestAudio(window) : !served.includes(rendition)) return undefined;

  const { entries, hasEnded } = rendition ? window.disposable! : window;
  const targetS = window.input.target_s ?? 0;
  const items = entries.map((entry): Item => {
    const { number, format, stored } = entry;
    const timing = { durationS: Math.min(entry.durationS, targetS + 0.499), timeline: format };
    if (rendition) {
      const uri = `${prefix}${LIVE_PREFIX}-v${rendition}-${number}.m4s`;
      const exists = hasDisposable(window, entry, rendition);
      return { ...timing, uri, map: exists ? `URI="${prefix}v${rendition}.mp4"` : undefined };
    }

    const uri = `${prefix}${LIVE_PREFIX}-${number}.m4s`;
    const track = stored?.[kind];
    if (!track) return { ...timing, uri };
    const map = `URI="${prefix}${RENDITIONS[kind]}.${format}.mp4"`;
    return { ...timing, uri, map, range: `${track.bytes}@${track.offset + track.init_bytes}` };
  });

  const first = entries[0]!;
  const header = [
    `#EXT-X-TARGETDURATION:${targetS}`,
    `#EXT-X-MEDIA-SEQUENCE:${first.number}`,
    `#EXT-X-DISCONTINUITY-SEQUENCE:${first.format}`,
  ];
  return writeMedia(header, items, hasEnded, first.format);
}

function buildLiveMaster(window: Window, renditions: number[], prefix: string): string {
  const locate = (rendition: string) => `${prefix}${LIVE_PREFIX}-${rendition}.m3u8`;
  const describe = (kind: TrackKind, codec: string | null | undefined): Variant => {
    const segments = window.entries.map(({ stored, durationS }) => ({
      bytes: stored?.[kind]?.bytes ?? 0,
      duration_s: durationS,
    }));
    return { uri: locate(RENDITIONS[kind]), bitsPerS: measurePeak(segments), codecs: [codec] };
  };

  const newest = findNewestVideo(window);
  const variants = renditions.map((rendition): Variant => {
    if (!rendition) return { ...newest?.video, ...describe("video", newest?.video?.codec) };
    const { max_kbps, ...size } = window.input.variants![rendition - 1]!;
    const uri = locate(`v${rendition}`);
    return { ...size, uri, bitsPerS: 1000 * max_kbps, codecs: [DISPOSABLE_CODEC] };
  });
  const audio = findNewestAudio(window);
  const group = audio ? describe("audio", audio.codec) : undefined;
  return writeMaster(variants, group, newest?.has_closed_captions ?? false);
}

/**
 * Returns the key of a file that a player of the window can need. Older video is only for those
 * who may see the archive. RFC 8216 keeps a segment available for the duration of one playlist
 * after it has left that.
 */
export function findLiveKey(name: string, { job, entries }: Window): string | undefined {
  if (/^v[1-9]\.mp4$/.test(name)) return keys.artifact(job, name);

  const [, rendition, digits] = MEDIA_SEGMENT.exec(name) ?? [];
  const behind = (entries.at(-1)?.number ?? NaN) - Number(digits);
  // The driver's window can have been read a moment later than the objects.
  const isRecent = behind >= (rendition ? -1 : 0) && behind <= 2 * WINDOW_SEGMENTS;
  if (!isRecent) return undefined;
  return rendition ? keys.artifact(job, name) : keys.segment(job, formatNumber(Number(digits)));
}

/** Parses the name of an initialization segment of `v0` or `a0`. */
export function parseInitName(name: string): { kind: TrackKind; format: number } | undefined {
  const [, letter, format] = /^([va])0\.(\d{1,9})\.mp4$/.exec(name) ?? [];
  return letter ? { kind: letter === "v" ? "video" : "audio", format: Number(format) } : undefined;
}

type ArchivedItem = Item & ArchivedSegment & { isIndependent: boolean };

/**
 * Returns the playlists of an interval by their names, or undefined if it has no video. They begin
 * with a keyframe, but playback begins exactly at the interval's start.
 */
export function buildArchivePlaylists(
  parts: LocatedPart[],
  { from_unix_ms, to_unix_ms }: Interval,
): Map<string, string> | undefined {
  const items: Record<TrackKind, ArchivedItem[]> = { video: [], audio: [] };
  const codecs: Record<TrackKind, Variant["codecs"]> = { video: [], audio: [] };
  let timeline = 0;
  for (const run of splitAtDiscontinuities(parts)) {
    const list = (kind: TrackKind) => run.flatMap((part) => listItems(part, kind, timeline));
    const video = list("video");
    const wanted = video.find((item) => item.unix_ms + 1000 * item.duration_s > from_unix_ms);
    if (!wanted || wanted.unix_ms >= to_unix_ms) continue;
    const keyframes = video.filter(({ isIndependent }) => isIndependent);
    const first = keyframes.findLast(({ unix_ms }) => unix_ms <= wanted.unix_ms) ?? keyframes[0];
    if (!first || first.unix_ms >= to_unix_ms) continue;

    const isListed = ({ unix_ms }: ArchivedItem) =>
      unix_ms >= first.unix_ms && unix_ms < to_unix_ms;
    for (const kind of ["video", "audio"] as const) {
      items[kind].push(...list(kind).filter(isListed));
      codecs[kind].push(...run.flatMap((part) => (part[kind] ? [part[kind].codec] : [])));
    }
    timeline++;
  }
  if (!items.video.length) return undefined;

  const startS = Math.max(0, from_unix_ms - items.video[0]!.unix_ms) / 1000;
  const durationsS = [...items.video, ...items.audio].map(({ durationS }) => durationS);
  const header = [
    "#EXT-X-PLAYLIST-TYPE:VOD",
    `#EXT-X-TARGETDURATION:${Math.ceil(Math.max(1, ...durationsS))}`,
    `#EXT-X-START:TIME-OFFSET=${startS.toFixed(3)},PRECISE=YES`,
  ];
  const playlists = new Map<string, string>();
  const add = (kind: TrackKind): Variant => {
    const uri = `${kind}.m3u8`;
    playlists.set(uri, writeMedia(header, items[kind], true, 0));
    return { uri, bitsPerS: measurePeak(items[kind]), codecs: codecs[kind] };
  };
  const audio = items.audio.some(({ map }) => map) ? add("audio") : undefined;
  return playlists.set(ARCHIVE_MASTER_PLAYLIST, writeMaster([add("video")], audio));
}

function splitAtDiscontinuities(parts: LocatedPart[]): LocatedPart[][] {
  const runs: LocatedPart[][] = [];
  for (const part of parts.filter(({ video }) => video)) {
    const previous = runs.at(-1)?.at(-1);
    const follows = previous?.job === part.job && previous.end.part === part.start.part;
    if (follows && previous.format === part.format) runs.at(-1)!.push(part);
    else runs.push([part]);
  }
  return runs;
}

/** A segment that only the other track has becomes a gap, so that both playlists stay in step. */
function listItems(part: LocatedPart, kind: TrackKind, timeline: number): ArchivedItem[] {
  const { init_bytes = 0, segments = [] } = part[kind] ?? {};
  const toGap = (segment: ArchivedSegment): ArchivedItem => {
    const { place, duration_s: durationS, unix_ms: unixMs } = segment;
    const uri = `${part.job}.${place ? place.number : `${part.stem}.${RENDITIONS[kind]}`}.m4s`;
    return { ...segment, bytes: 0, uri, durationS, unixMs, timeline, isIndependent: false };
  };

  // In format version 0, the segments have no place, and follow each other in one file.
  let fileBytes = init_bytes;
  let map: string | undefined;
  const items = segments.map((segment) => {
    const { bytes, place } = segment;
    const offset = place?.offset ?? fileBytes;
    fileBytes += bytes;
    const item = toGap(segment);
    map ??= `URI="${item.uri}",BYTERANGE="${init_bytes}@${offset - init_bytes}"`;
    const isIndependent = place?.is_independent ?? true;
    return { ...item, bytes, map, range: `${bytes}@${offset}`, isIndependent };
  });

  const numbers = new Set(segments.map(({ place }) => place?.number));
  const others = part[kind === "video" ? "audio" : "video"]?.segments ?? [];
  const gaps = others.filter(({ place }) => place && !numbers.has(place.number)).map(toGap);
  return [...items, ...gaps].sort((a, b) => (a.place?.number ?? 0) - (b.place?.number ?? 0));
}

/** Splits a name from the archive's playlists into its job and the key of its object. */
export function parseArchivedName(name: string): { job: string; key: string } | undefined {
  const [, job, number, file] = /^(\w+)\.(?:(\d{1,9})|([\w-]+\.[va]0))\.m4s$/.exec(name) ?? [];
  if (!job) return undefined;
  if (file) return { job, key: keys.archived_video(job, `${file}.m4s`) };
  return { job, key: keys.segment(job, formatNumber(Number(number))) };
}
